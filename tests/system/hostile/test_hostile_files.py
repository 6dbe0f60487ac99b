"""One user's hanging file system, or a descriptor that the user makes blocking, holds up no other user of a switch."""

import errno
import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from appswitch.control import paths, wire
from appswitch.linux.process import procfs
from appswitch.linux.process.closing import MAX_WAITING_FOR_COPIES
from appswitch.switch.supervisor.control import MAX_CLOSERS_PER_USER
from appswitch.switch.supervisor.programs.descriptors import _COUNTS
from support.modes import MODES, MYSELF, ORDINARY, Person
from support.program import wait_until
from support.switch import Switch
from system.generators.signalling import pause
from system.hostile.hanging import HangingFiles, lingering_socket
from system.service.acting import Actor, start_actor

pytestmark = [pytest.mark.slow, pytest.mark.skipif(MYSELF.uid != 0, reason="it takes root and two other users")]
OTHER = Person(ORDINARY.uid + 1, ORDINARY.gid + 1)


class SharedSwitch:
    """Root's switch, with a server of OTHER. ORDINARY has the file system, and the programs that `actor` starts."""

    def __init__(self, switch: Switch, files: HangingFiles, actor_file: Path, python: str, stack: ExitStack) -> None:
        self.switch, self.files = switch, files
        self._actor_file, self._python, self._stack = actor_file, python, stack
        self._other = start_actor(switch, actor_file.parent, python, "web", user=OTHER)
        stack.callback(self._other.close)
        self._other("greet(listen(80), 'hello')")

    def actor(self, options: Sequence[str] = (), stderr: str = "", before: Sequence[str] = ()) -> Actor:
        """Start an actor. `stderr` is the name of a file, and `before` replaces the command `appswitch`."""
        line = self.switch.command_line([self._python, "-S", self._actor_file], options=options)
        line[:1] = before or line[:1]
        if stderr:
            line = ["sh", "-c", f'exec "$@" 2>>{self.files.path(stderr)}', "sh", *line]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        actor = Actor(self.switch.start(line, "actor", ORDINARY, pass_fds=[self.files.root], **pipes))
        self._stack.callback(actor.close)
        assert actor("1") == 1
        return actor

    def hand_over(self, handing: list[str], action: str, *words: str) -> list[str]:
        """Run src/handing.py with a file that hangs as soon as it is open. Return the switch's answers."""
        line = [*handing, action, self.files.path("file"), *words]
        program = self.switch.start(line, action, ORDINARY, pass_fds=[self.files.root], stdin=subprocess.PIPE)
        self._stack.callback(program.stop)
        program.wait_output("open")
        self.files.hang()
        os.write(program.stdin.fileno(), b"\n")
        program.wait_output("done")
        return program.output().splitlines()[1:-1]

    def status(self) -> dict:
        return self.switch.ask("status")

    def pid_of(self, role: str) -> int:
        return next(process["pid"] for process in self.status()["processes"] if process["role"] == role)

    def kill(self, role: str) -> None:
        """Kill a process of the switch, and wait for its replacement."""
        os.kill(old := self.pid_of(role), signal.SIGKILL)
        wait_until(lambda: not os.path.exists(f"/proc/{old}"), lambda: f"the end of {role}")

    def assert_other_is_served(self, restarts: int = 0) -> None:
        """Use the supervisor, the keeper, the worker, the relay and a forked query as the other user."""
        assert self._other("outcome('web', 80)") == "hello"
        self.switch.check(["true"], user=OTHER, status=0)
        assert "web" in [row["name"] for row in self.switch.cli("ps", "-o", "json", user=OTHER)]
        assert self.status()["restarts"] == restarts


@pytest.fixture
def allow_other() -> bool:
    return True


@pytest.fixture
def shared(appswitch_command, actor_file: Path, python: str, allow_other: bool) -> Iterator[SharedSwitch]:
    with closing(Switch(MODES[2], appswitch_command)) as switch, ExitStack() as actors:
        switch.up("--workers", "1")
        with closing(HangingFiles(ORDINARY, switch.base / "files", allow_other=allow_other)) as files:  # closed first
            yield SharedSwitch(switch, files, actor_file, python, actors)


@pytest.fixture
def handing(public: Path, appswitch_command) -> list[str]:
    script = shutil.copy(Path(__file__).with_name("src") / "handing.py", public)
    return [str(appswitch_command(ORDINARY).with_name("python")), script]


def await_text(files: HangingFiles, name: str, text: str) -> None:
    wait_until(lambda: text in files.text(name), lambda: f"{text!r} in {files.text(name)!r}")


def trace_while_hanging(shared: SharedSwitch, traced: Actor) -> None:
    """Let a traced program make a call and exit while its trace hangs. No line is lost."""
    traced("listen(80)")
    await_text(shared.files, "trace", "listen(")
    shared.files.hang()
    traced("socket().getsockname()")
    shared.assert_other_is_served()
    traced.close()
    wait_until(lambda: shared.status()["programs"] == 1, lambda: "the program's removal")
    shared.assert_other_is_served()
    shared.files.recover()
    await_text(shared.files, "trace", "getsockname(")


@pytest.mark.same_without_core
@pytest.mark.parametrize("allow_other", [True, False])
def test_a_hanging_trace_file(shared: SharedSwitch) -> None:
    trace_while_hanging(shared, shared.actor([f"--trace={shared.files.path('trace')}"]))


@pytest.mark.same_without_core
@pytest.mark.parametrize("allow_other", [False])
def test_a_notice_to_a_hanging_standard_error(shared: SharedSwitch) -> None:
    waiting = shared.actor(["--wait-for", "db", "--wait-timeout", "0.2"], stderr="errors")
    shared.files.hang()
    assert waiting("outcome('db', 5432)") != "ok"
    shared.assert_other_is_served()
    shared.files.recover()
    await_text(shared.files, "errors", "appswitch: db:5432 is not up after 0.2s")


def test_a_stall_in_a_timer_has_a_culprit(shared: SharedSwitch, hostile: Callable[[str], Path]) -> None:
    """A new worker scans each program from a timer, and reads the memory that this one's executable backs."""
    files, switch = shared.files, shared.switch
    shutil.copy(hostile("handlers"), files.folder / "handlers")
    program = switch.run([files.path("handlers")], name="remote", pass_fds=[files.root], stdin=subprocess.PIPE)
    program.wait_output("started")
    # If this worker found the handlers, the tracer's answer could reach the new one, and spare it the reading.
    pause(shared.pid_of("worker-0"))
    os.write(program.stdin.fileno(), b"\n")
    program.wait_output("ready")
    wait_until(lambda: procfs.blocked_syscall(program.pid), lambda: "its sleep")
    Path(files.path("handlers")).open().close()  # this drops the file's pages
    files.hang()
    shared.kill("worker-0")
    [fenced] = wait_until(lambda: shared.status()["fenced"], switch.describe)
    assert (fenced["name"], fenced["reason"]) == ("remote", "held worker-0 up: reading its memory blocks")
    assert f"worker-0 is stalled by program {fenced['program']} (remote, pid {program.pid}" in switch.cli("logs")
    shared.assert_other_is_served(restarts=2)


@pytest.mark.same_without_core
def test_a_hanging_file_in_place_of_each_descriptor_of_a_program(shared: SharedSwitch, handing: list[str]) -> None:
    kinds = list(_COUNTS)
    answers = shared.hand_over(handing, "kinds", *kinds)
    assert [answer.split()[0] for answer in answers if "are malformed" in answer or "are not in" in answer] == kinds
    shared.assert_other_is_served()


@pytest.mark.same_without_core
@pytest.mark.parametrize("allow_other", [False])
def test_a_hanging_file_on_other_requests(shared: SharedSwitch, handing: list[str]) -> None:
    answers = shared.hand_over(handing, "requests", str(MAX_CLOSERS_PER_USER - 2))
    assert ["is malformed" in answer for answer in answers] == [True] * MAX_CLOSERS_PER_USER
    shared.assert_other_is_served()
    assert "unmount their file system" in shared.switch.check(["true"], status=125).stderr
    shared.switch.restart()  # the processes that wait for the file keep neither the switch's lock nor its sockets
    shared.assert_other_is_served()


def test_socket_calls_on_a_hanging_file(shared: SharedSwitch) -> None:
    """bash calls getpeername() on its standard input, for example."""
    program = shared.actor()
    program(f"fd = os.open({shared.files.path('file')!r}, os.O_RDWR); data = ctypes.create_string_buffer(16)")
    program("libc = ctypes.CDLL(None, use_errno=True); size = ctypes.byref(ctypes.c_int(16))")
    shared.files.hang()
    calls = ["getpeername(fd, data, size)", "accept(fd, 0, 0)", "connect(fd, data, 16)", "bind(fd, data, 16)"]
    for call in (*calls, "listen(fd, 1)", "setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, data, 4)"):
        assert program(f"libc.{call}, ctypes.get_errno()") == [-1, errno.ENOTSOCK], call
    shared.assert_other_is_served()
    program.begin(f"for _ in range({MAX_WAITING_FOR_COPIES}): libc.getpeername(fd, data, size)")
    [fenced] = wait_until(lambda: shared.status()["fenced"], shared.switch.describe)
    assert (fenced["pid"], fenced["reason"]) == (program.pid, "held worker-0 up: closing its files or sockets blocks")
    shared.assert_other_is_served(restarts=1)


@pytest.mark.same_without_core
def test_a_device_that_its_user_makes_blocking(shared: SharedSwitch, handing: list[str]) -> None:
    program = shared.actor(before=[*handing, "device"])
    program("os.set_blocking(100, True); udp = socket(AF_INET, SOCK_DGRAM); web = gethostbyname('web')")
    os.kill(relay := shared.pid_of("relay"), signal.SIGSTOP)  # it then finds a burst, which it reads to the end
    try:
        program("for _ in range(5): udp.sendto(b'', (web, 9))")
    finally:
        os.kill(relay, signal.SIGCONT)
    shared.assert_other_is_served()


@pytest.mark.same_without_core
def test_lingering_sockets_on_requests(shared: SharedSwitch) -> None:
    """The supervisor gets the last reference to one that it takes, one that it has no room for, and an unread one."""
    query = wire.encode({"op": "capabilities"})
    supervisor = shared.pid_of("supervisor")
    with ExitStack() as stack, open(os.devnull) as null:
        os.kill(supervisor, signal.SIGSTOP)
        try:
            for earlier, others in ((b"", 0), (b"", wire.FDS_LIMIT), (query[:-1] + b"!", 0)):
                client = stack.enter_context(socket.socket(socket.AF_UNIX))
                client.connect(paths.RunDir(str(shared.switch.run_dir)).control)
                if earlier:
                    wire.send_all(client, earlier, [null.fileno()])  # a descriptor ends the supervisor's read
                with stack.enter_context(lingering_socket()) as lingering:
                    wire.send_all(client, query, [*[null.fileno()] * others, lingering.fileno()])
        finally:
            os.kill(supervisor, signal.SIGCONT)
        shared.assert_other_is_served()
