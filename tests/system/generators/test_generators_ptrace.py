"""The ptrace generator: how it is chosen, and what it survives."""

import json
import os
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from appswitch.launch.ptrace_filter import PROCEED_MARK
from appswitch.linux.arch import NUMBERS
from support import modes
from support.program import wait_until
from support.upgrading import install, up
from system.generators.under import UNDER_LISTENER, Actors, GeneratorSwitch, tracer_of

pytestmark = pytest.mark.slow

one_mode = pytest.mark.parametrize("mode", modes.possible()[-1:], ids=str)
under_listener = pytest.mark.parametrize("generator", [UNDER_LISTENER], ids=str)


def pid_of(switch: GeneratorSwitch, role: str) -> int:
    [pid] = [row["pid"] for row in switch.ask("status")["processes"] if row["role"] == role]
    return pid


def generators_in_doctor(switch: GeneratorSwitch) -> list[str]:
    rows = json.loads(switch.control("doctor", "-o", "json", user=switch.mode.program_owner).stdout)
    assert [row["state"] for row in rows if row["check"] == "run"] == ["ok"], rows
    return [row["text"] for row in rows if row["check"] == "generators" and "kernel" not in row["text"]]


@pytest.mark.extended
@one_mode
@under_listener
def test_under_a_listener_only_ptrace_works(switch: GeneratorSwitch) -> None:
    refused = switch.check(["true"], options=["--generator", "seccomp"], status=125)
    assert "another seccomp supervisor" in refused.stderr
    assert "--generator ptrace" in refused.stderr
    assert generators_in_doctor(switch) == [
        "seccomp is not available under another seccomp listener, which takes bind, ioctl, listen",
        "ptrace is available, and `auto` takes it",
    ]


@pytest.mark.extended
@one_mode
@under_listener
def test_the_listeners_calls_are_found_by_trial(switch: GeneratorSwitch, own_actor: Actors) -> None:
    """It takes connect() here. A call that we let proceed still reaches it, and with its own arguments."""
    server = own_actor("web")
    server("greet(listen(80), 'hi')")
    log = switch.work / "outer.log"
    client = own_actor(env={"OUTER_ALSO": str(NUMBERS["connect"]), "OUTER_LOG": str(log)})
    assert client("hear('web', 80)") == "hi"
    assert client("(unix := socket(AF_UNIX, fileno=os.dup2(socket(AF_UNIX).detach(), 77))).bind('\\0x')") is None
    assert f"{NUMBERS['bind']} 77" in log.read_text().splitlines()
    # The tracer's mark for such calls must not take a listen() past the switch.
    server("sock = socket(); sock.bind(('', 81))")
    assert server(f"libc.syscall({NUMBERS['listen']}, sock.fileno(), 1, 0, 0, 0, {PROCEED_MARK})") == 0
    assert switch.services("web", 81)


@pytest.mark.extended
@one_mode
def test_data_calls_never_stop_and_a_trace_shows_the_others(switch: GeneratorSwitch, own_actor: Actors) -> None:
    program = own_actor("self", options=["--trace"])
    program("listener = listen(80); near = call('self', 80); far = take(listener)[0]")
    program.program.wait_output(r"connect\(.*:80.* = 0 <")
    program.program.wait_output(r"accept4\(.* = [\d?]+ <")
    os.kill(tracer := tracer_of(program.pid), signal.SIGSTOP)
    try:
        assert program("near.sendmsg([b'a']), far.recv(1).decode(), os.write(far.fileno(), b'b')") == [1, "a", 1]
    finally:
        os.kill(tracer, signal.SIGCONT)


@pytest.mark.extended
def test_programs_survive_whatever_happens_to_the_switch(
    switch: GeneratorSwitch, own_actor: Actors, public: Path
) -> None:
    server, client = own_actor("web"), own_actor()
    server("listener = listen(80)")
    address = client("gethostbyname('web')"), 80
    tracers = tracer_of(server.pid), tracer_of(client.pid)

    def kill(role: str) -> None:
        os.kill(pid_of(switch, role), signal.SIGKILL)

    def upgrade() -> None:
        assert up(switch, install(public / f"generators-{switch.mode}", "97")).returncode == 0

    def restart() -> None:
        switch.control("down", "--force", status=0)
        assert client(f"outcome(*{address})") == "ECONNREFUSED"
        switch.up()

    events: list[Callable[[], None]] = [lambda: kill("worker-0"), lambda: kill("supervisor"), upgrade, restart]
    for event in events:
        server.begin("count_heard(listener, 1)")
        wait_until(switch.parked, lambda: "the server to wait in accept()")
        worker = pid_of(switch, "worker-0")
        event()
        wait_until(lambda: not os.path.exists(f"/proc/{worker}/fd/0"), lambda: "the worker's end")  # noqa: B023
        client(f"say({address})")
        assert server.end() == 1
    assert (tracer_of(server.pid), tracer_of(client.pid)) == tracers
    assert not [problem for problem in switch.ask("status")["problems"] if "tracer" in problem]


@pytest.mark.security
@one_mode
def test_a_program_dies_with_its_tracer_and_that_is_reported(switch: GeneratorSwitch, own_actor: Actors) -> None:
    switch.check(["true"], name="fine", status=0)
    program = own_actor("web")
    program("listener = listen(80)")
    os.kill(tracer_of(program.pid), signal.SIGKILL)
    assert program.program.wait() == -signal.SIGKILL
    wait_until(lambda: not switch.services(), lambda: "its service to go")
    assert switch.ask("status")["problems"] == [
        "programs that were killed because their tracer died: web; see `appswitch logs`"
    ]
    assert "has died, so the kernel killed the program" in switch.describe()


@pytest.mark.extended
@one_mode
@pytest.mark.parametrize("is_stalled", [False, True], ids=["slow", "stalled"])
def test_a_late_answer_lets_no_signal_fail_a_call(switch: GeneratorSwitch, own_actor: Actors, is_stalled: bool) -> None:
    """The handler runs after the call, or before its restart if the worker takes long."""
    program = own_actor("self")
    program("import signal; listener = listen(80); sock = socket(); sock.setblocking(False)")
    program("signal.signal(signal.SIGUSR1, lambda *_: None) and None")
    program("address = b'\\2\\0\\0P' + inet_aton(gethostbyname('self')) + bytes(8)")
    task = Path(f"/proc/{program.pid}")
    os.kill(worker := pid_of(switch, "worker-0"), signal.SIGSTOP)
    try:
        program.begin("libc.connect(sock.fileno(), address, 16) and errno.errorcode[ctypes.get_errno()]")
        calls = [f"{NUMBERS[name]} " for name in (["ppoll"] if is_stalled else ["connect", "ppoll"])]
        wait_until(lambda: (task / "syscall").read_text().startswith(tuple(calls)), lambda: "the call")
        os.kill(program.pid, signal.SIGUSR1)
        if is_stalled:
            wait_until(lambda: f"ShdPnd:\t{0:016}" in (task / "status").read_text(), lambda: "the handler")
    finally:
        os.kill(worker, signal.SIGCONT)
    assert program.end() == "EINPROGRESS"
    assert program("take(listener) and events(listener, timeout=0)") == 0


@pytest.mark.security
@one_mode
def test_a_stuck_tracer_stalls_no_other_program(switch: GeneratorSwitch, own_actor: Actors) -> None:
    """The worker has to hand connections to a program whose tracer is stopped. None of them is lost."""
    stuck, client = own_actor("stuck"), own_actor("self")
    stuck("listener = listen(80, backlog=64); heard = []")
    stuck("threads = [threading.Thread(target=lambda: heard.append(count_heard(listener, 1))) for _ in range(8)]")
    stuck("[(thread.start(), await_accept(thread.native_id)) for thread in threads]")
    wait_until(lambda: switch.parked() == 8, lambda: "all threads to wait in accept()")
    worker = pid_of(switch, "worker-0")
    os.kill(tracer := tracer_of(stuck.pid), signal.SIGSTOP)
    try:
        stuck.program.send_signal(signal.SIGSTOP)  # so that the answers meet interrupted calls
        client("say(('stuck', 80), 8); greet(listen(80), 'hi')")
        wait_until(lambda: switch.parked() == 1, lambda: "the worker to answer all but the client's own accept()")
        # The user's credit is used up, so the worker no longer waits for this program's tracer either.
        assert client("[connect_in_epoll(gethostbyname('self'), 80)[2] for _ in range(5)]") == ["hi"] * 5
    finally:
        stuck.program.send_signal(signal.SIGCONT)
        os.kill(tracer, signal.SIGCONT)
    assert stuck("[thread.join() for thread in threads] and heard") == [1] * 8
    assert pid_of(switch, "worker-0") == worker
