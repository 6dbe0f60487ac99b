"""Only the worker ends a call that it has received, and it does so for everything that natively would."""

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from appswitch.linux import features
from appswitch.linux.host.sleep_delay import ADDRESS_VARIABLE
from appswitch.linux.isolation import control_groups
from appswitch.linux.process import procfs, waiting_threads
from appswitch.linux.syscalls import ptrace
from support import modes
from support.program import wait_until
from support.switch import Switch
from system.generators.logind import Logind, is_released
from system.generators.signalling import SOURCES, Signalled, pause, stopped, workers_of

pytestmark = pytest.mark.slow

one_mode = pytest.mark.parametrize("mode", modes.possible()[:1], ids=str)

NEVER = ("--restart-calls", "never")
WAITS = ("accept", "connect_full", "connect_shared_full")
Switches = Callable[..., Switch]


@pytest.fixture
def switches(new_switch: Switches) -> Switches:
    """Start a switch with one worker and these variables."""

    def start(**variables: str) -> Switch:
        switch = new_switch(env={"APPSWITCH_WORKERS": "1", **variables})
        switch.up()
        return switch

    return start


@pytest.fixture
def logind(public: Path) -> Iterator[Logind]:
    folder = Path(tempfile.mkdtemp(dir=public))
    folder.chmod(0o755)
    with Logind(folder) as made:
        yield made


def state_of(program: Signalled) -> bytes:
    return waiting_threads.state(program.pid, program.pid)


def await_parked(switch: Switch, program: Signalled) -> None:
    program.await_blocked()
    switch.check(["true"], status=0)  # this start waits for the same worker
    assert switch.parked()


def parked(switch: Switch, python: str, call: str, *options: str) -> Signalled:
    program = Signalled(switch, python, *options)
    program.prepare(call)
    program.begin()
    await_parked(switch, program)
    return program


def leaves_call_behind_the_workers_back(switch: Switch, python: str) -> bool:
    """Return whether a signal ends a call whose buffers the worker is still entitled to write."""
    program = parked(switch, python, "accept", *NEVER)
    with stopped(*workers_of(switch)):
        os.kill(program.pid, signal.SIGALRM)
        wait_until(lambda: state_of(program) == b"D" or "EINTR" in program.program.output(), switch.describe)
        has_left = "EINTR" in program.program.output()
    assert program.result() == "EINTR"
    return has_left


@pytest.mark.parametrize("without", ["", features.LAUNCHER])
def test_a_signal_ends_a_received_call_only_through_the_worker(switches: Switches, python: str, without: str) -> None:
    assert not leaves_call_behind_the_workers_back(switches(APPSWITCH_WITHOUT=without), python)


@one_mode
def test_without_the_flag_it_ends_the_call_at_once(switches: Switches, python: str) -> None:
    assert leaves_call_behind_the_workers_back(switches(APPSWITCH_WITHOUT=features.WAIT_KILLABLE), python)


@pytest.mark.parametrize("call", WAITS)
def test_a_parked_call_yields_to_stops_debuggers_and_signals(switches: Switches, python: str, call: str) -> None:
    switch = switches()
    program = parked(switch, python, call, *NEVER)
    pause(program.pid)
    os.kill(program.pid, signal.SIGCONT)
    await_parked(switch, program)
    assert ptrace.interrupt(program.pid)
    wait_until(lambda: ptrace.release(program.pid), lambda: "the debugger's stop")
    await_parked(switch, program)
    assert f"{call} =" not in program.program.output(), "neither is visible to the program"
    program.interrupt()
    assert program.result() == "EINTR"


@one_mode
@pytest.mark.skipif(os.geteuid() != 0, reason="a new control group needs root")
@pytest.mark.parametrize("call", WAITS[:2])
def test_a_parked_call_yields_to_a_freezer(switches: Switches, python: str, call: str) -> None:
    switch = switches()
    program = parked(switch, python, call, *NEVER)
    own = control_groups.own()
    assert own is not None, "this machine shows no cgroup v2"
    parent = Path(own.mount + own.path)
    group = Path(tempfile.mkdtemp(prefix="appswitch-test-", dir=parent))
    try:
        (group / "cgroup.procs").write_text(str(program.pid))
        (group / "cgroup.freeze").write_text("1")
        wait_until(lambda: "frozen 1" in (group / "cgroup.events").read_text(), switch.describe)
    finally:
        (parent / "cgroup.procs").write_text(str(program.pid))  # this thaws it
        group.rmdir()
    await_parked(switch, program)
    assert f"{call} =" not in program.program.output(), "that is invisible to the program"
    program.interrupt()
    assert program.result() == "EINTR"


@pytest.mark.parametrize("call", WAITS)
def test_the_next_worker_ends_a_call_that_a_killed_one_has_received(switches: Switches, python: str, call: str) -> None:
    switch = switches()
    program = parked(switch, python, call, *NEVER)
    [worker] = workers_of(switch)
    pause(worker)
    os.kill(program.pid, signal.SIGALRM)
    os.kill(worker, signal.SIGKILL)
    assert program.result() in ("EINTR", "ok")
    assert not procfs.signal_masks(program.pid).deliverable
    assert program.call("getsockname") == "ok"


@one_mode
def test_a_signal_reaches_any_of_many_waiting_threads(switches: Switches, python: str) -> None:
    switch, count = switches(), 40
    script = shutil.copy(SOURCES / "many_waiters.py", switch.work)
    program = switch.run([python, "-u", script, str(count)], options=NEVER, stdin=subprocess.PIPE)
    wait_until(lambda: switch.parked() == count, switch.describe)
    program.stdin.write(b"\n")
    program.stdin.flush()
    program.wait_output(f"{count} interrupted")


def can_be_frozen(switch: Switch, program: Signalled) -> bool:
    """Return whether the thread leaves its call without the worker, as it must for the machine's sleep."""
    with stopped(*workers_of(switch)):
        os.kill(program.pid, signal.SIGSTOP)
        wait_until(lambda: state_of(program) in (b"D", b"T"), switch.describe)
        has_stopped = state_of(program) == b"T"
    wait_until(lambda: state_of(program) == b"T", switch.describe)
    os.kill(program.pid, signal.SIGCONT)
    program.await_blocked()
    return has_stopped


@pytest.mark.parametrize("options", [NEVER, ()], ids=["untraced", "traced"])
def test_parked_calls_are_released_before_each_sleep(
    switches: Switches, logind: Logind, python: str, options: tuple[str, ...]
) -> None:
    switch = switches(**{ADDRESS_VARIABLE: logind.address})
    observed = parked(switch, python, "accept", *NEVER)
    other = parked(switch, python, "connect_full", *options)
    for _ in range(2):
        lock = logind.grant_lock()
        assert not can_be_frozen(switch, observed)
        assert not is_released(lock, timeout=0)
        logind.announce(is_sleep=True)
        assert is_released(lock)
        wait_until(lambda: state_of(observed) == state_of(other) == b"S", switch.describe)
        assert can_be_frozen(switch, observed)
        logind.announce(is_sleep=False)
        await_parked(switch, observed)
    for program in (observed, other):
        assert " =" not in program.program.output()
        program.interrupt()
        assert program.result() == "EINTR"


@one_mode
@pytest.mark.security
def test_only_logind_can_pause_a_worker(switches: Switches, logind: Logind, python: str) -> None:
    switch = switches(**{ADDRESS_VARIABLE: logind.address})
    parked(switch, python, "accept", *NEVER)
    lock = logind.grant_lock()
    logind.announce_as_stranger()
    assert Signalled(switch, python).call("getsockname") == "ok"
    assert not is_released(lock, timeout=0)


@one_mode
def test_a_refused_lock_is_logged(switches: Switches, logind: Logind, python: str) -> None:
    switch = switches(**{ADDRESS_VARIABLE: logind.address})
    parked(switch, python, "accept", *NEVER)
    logind.refuse_lock()
    wait_until(lambda: "AccessDenied), so a suspend can fail" in switch.cli("logs"), switch.describe)


@one_mode
def test_a_worker_goes_on_if_the_bus_ends_during_a_sleep(switches: Switches, logind: Logind, python: str) -> None:
    switch = switches(**{ADDRESS_VARIABLE: logind.address})
    program = parked(switch, python, "accept", *NEVER)
    lock = logind.grant_lock()
    logind.announce(is_sleep=True)
    assert is_released(lock)
    logind.daemon.kill()
    await_parked(switch, program)
    assert not can_be_frozen(switch, program), "the worker has received the call again"
