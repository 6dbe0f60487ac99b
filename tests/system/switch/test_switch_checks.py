"""A real switch in rare trouble: no descriptors, no fork, a worker that is late or does not end."""

import os
import resource
import signal
import sys
from pathlib import Path

import pytest

from appswitch.control import wire
from appswitch.linux.arch import NUMBERS
from appswitch.linux.process import pidfd, procfs
from support.program import wait_until
from support.switch import Switch
from system.switch.lifecycle import NewSwitch, asked_directly, connect, ends, one_mode

pytestmark = [pytest.mark.extended, one_mode]

_FORK_FAILS_ONCE = """
import errno, os
def fork(real=os.fork, wish=os.path.abspath("fail")):
    if os.path.exists(wish):
        os.unlink(wish)
        raise OSError(errno.EAGAIN, "no more processes")
    return real()
os.fork = fork
"""
_SEEN_IN_TWO_READS = """
from appswitch.linux.process import procfs
looks = [procfs.BlockedSyscall(0, (0,) * 6, switches) for switches in (1, 2)]
procfs.blocked_syscall = lambda pid, real=procfs.blocked_syscall: looks.pop(0) if looks else real(pid)
"""


def up_after(switch: Switch, prelude: str) -> None:
    """Start it in a Python that has run this first."""
    script = f"{prelude}\nfrom appswitch.cli.main import main\nraise SystemExit(main())"
    program = switch.start([sys.executable, "-c", script, "up"], "up", switch.mode.switch_owner)
    assert program.wait() == 0, program


def wait_for_rest(switch: Switch) -> None:
    """Until each worker has begun, and waits for calls."""
    idle = {NUMBERS["epoll_wait"], NUMBERS["epoll_pwait"]}
    workers = [pid for role, pid in asked_directly(switch).items() if role.startswith("worker")]
    wait_until(
        lambda: all(at and at.call in idle for at in map(procfs.blocked_syscall, workers)), lambda: "idle workers"
    )


def test_clients_are_accepted_again_after_a_lack_of_descriptors(switch: Switch) -> None:
    wait_for_rest(switch)  # or the descriptors that a worker sends at first would be lost
    supervisor = asked_directly(switch)["supervisor"]
    soft, hard = resource.prlimit(supervisor, resource.RLIMIT_NOFILE)
    resource.prlimit(supervisor, resource.RLIMIT_NOFILE, (3, hard))
    with connect(switch) as sock:
        try:
            wait_until(lambda: "no client can be accepted" in switch.describe(), switch.describe)
        finally:
            resource.prlimit(supervisor, resource.RLIMIT_NOFILE, (soft, hard))
        wire.send(sock, {"op": "status"})
        assert wire.receive(sock)["ok"]
    assert asked_directly(switch)["supervisor"] == supervisor


def test_down_kills_a_worker_that_does_not_end(switch: Switch) -> None:
    worker = asked_directly(switch)["worker-0"]
    os.kill(worker, signal.SIGSTOP)
    switch.control("down", status=0)
    assert ends(worker)


def test_a_keeper_comes_after_a_fork_has_failed(new_switch: NewSwitch) -> None:
    switch = new_switch()
    up_after(switch, _FORK_FAILS_ONCE)
    keeper = asked_directly(switch)["keeper"]
    (switch.work / "fail").touch()
    os.kill(keeper, signal.SIGKILL)
    wait_until(lambda: "the keeper cannot be started" in switch.describe(), switch.describe)
    wait_until(lambda: asked_directly(switch).get("keeper", keeper) != keeper, lambda: "another keeper")


def test_a_late_worker_lives_on_when_it_moves_or_is_idle(new_switch: NewSwitch) -> None:
    """Its alarm runs out, as on a machine that stood still. It is seen in one call, in another, and then at rest."""
    switch = new_switch()
    up_after(switch, _SEEN_IN_TWO_READS)
    wait_for_rest(switch)
    worker = asked_directly(switch)["worker-0"]

    def heard() -> bool:
        state = Path(f"/proc/self/fdinfo/{alarm}").read_text()
        return "ticks: 0\n" in state and "it_value: (0, 0)" in state

    files = Path(f"/proc/{worker}/fd").iterdir()
    [number] = [int(file.name) for file in files if os.path.realpath(file).endswith("[timerfd]")]
    alarm = pidfd.copy_of(worker, number)
    try:
        for _ in range(4):
            wait_until(heard, lambda: "the alarm to be heard")
            assert asked_directly(switch).get("worker-0") == worker
            os.timerfd_settime(alarm, initial=0.001)
    finally:
        os.close(alarm)
