"""One user's hanging file system, or a descriptor that the user makes blocking, holds up no other user of a switch."""

import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from appswitch.linux.process import procfs
from support.modes import MODES, MYSELF, ORDINARY, Person
from support.program import wait_until
from support.released import Versions, use
from support.switch import Switch
from system.hostile.hanging import HangingFiles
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
        assert self._other("hear('web', 80)") == "hello"
        self.switch.check(["true"], user=OTHER, status=0)
        assert "web" in [row["name"] for row in self.switch.cli("ps", "-o", "json", user=OTHER)]
        assert self.status()["restarts"] == restarts


@pytest.fixture
def allow_other() -> bool:
    return True


@pytest.fixture
def release(request: pytest.FixtureRequest, appswitch_command, public: Path) -> Versions:
    return Versions(appswitch_command, public, "0.7.0")


@pytest.fixture
def first_command(request: pytest.FixtureRequest, appswitch_command):
    """The command that starts the switch: today's, or with the parameter "released" that of 0.7.0."""
    return request.getfixturevalue("release").released if hasattr(request, "param") else appswitch_command


@pytest.fixture
def shared(first_command, actor_file: Path, python: str, allow_other: bool) -> Iterator[SharedSwitch]:
    with closing(Switch(MODES[2], first_command)) as switch, ExitStack() as actors:
        switch.up("--workers", "1")
        with closing(HangingFiles(ORDINARY, switch.base / "files", allow_other=allow_other)) as files:  # closed first
            yield SharedSwitch(switch, files, actor_file, python, actors)


def await_text(files: HangingFiles, name: str, text: str) -> None:
    wait_until(lambda: text in files.text(name), lambda: f"{text!r} in {files.text(name)!r}")


def trace_while_hanging(shared: SharedSwitch, traced: Actor, restarts: int = 0) -> None:
    """Let a traced program make a call and exit while its trace hangs. No line is lost."""
    traced("listen(80)")
    await_text(shared.files, "trace", "listen(")
    shared.files.hang()
    traced("socket().getsockname()")
    shared.assert_other_is_served(restarts)
    traced.close()
    wait_until(lambda: shared.status()["programs"] == 1, lambda: "the program's removal")
    shared.assert_other_is_served(restarts)
    shared.files.recover()
    await_text(shared.files, "trace", "getsockname(")


@pytest.mark.same_without_core
@pytest.mark.parametrize("allow_other", [True, False])
def test_a_hanging_trace_file(shared: SharedSwitch) -> None:
    trace_while_hanging(shared, shared.actor([f"--trace={shared.files.path('trace')}"]))


@pytest.mark.same_without_core
def test_a_hanging_trace_file_of_a_released_run(shared: SharedSwitch, release: Versions) -> None:
    options = [f"--trace={shared.files.path('trace')}"]
    trace_while_hanging(shared, shared.actor(options, before=[str(release.released(ORDINARY))]))


@pytest.mark.same_without_core
@pytest.mark.parametrize("first_command", ["released"], indirect=True)
@pytest.mark.parametrize("way", ["upgrade", "adoption"])
def test_a_hanging_trace_file_from_a_released_switch(shared: SharedSwitch, release: Versions, way: str) -> None:
    traced, switch = shared.actor([f"--trace={shared.files.path('trace')}"]), shared.switch
    if way == "adoption":
        switch.cli("down", "--force")
    use(switch, release.today)
    switch.up("--workers", "1", *(["--upgrade"] if way == "upgrade" else []))
    trace_while_hanging(shared, traced, shared.status()["restarts"])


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
    program = switch.run([files.path("handlers")], name="remote", pass_fds=[files.root])
    program.wait_output("ready")
    wait_until(lambda: procfs.blocked_syscall(program.pid), lambda: "its sleep")
    Path(files.path("handlers")).open().close()  # this drops the file's pages
    files.hang()
    shared.kill("worker-0")
    [fenced] = wait_until(lambda: shared.status()["fenced"], switch.describe)
    assert (fenced["name"], fenced["reason"]) == ("remote", "held worker-0 up: reading its memory blocks")
    assert f"worker-0 is stalled by program {fenced['program']} (remote, pid {program.pid}" in switch.cli("logs")
    shared.assert_other_is_served(restarts=2)
