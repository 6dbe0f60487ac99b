"""The compiled core keeps the guards against a user who makes a shared process wait."""

import os
import signal
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from appswitch.linux.arch import NUMBERS
from appswitch.linux.process import procfs
from appswitch.linux.syscalls import ptrace, seccomp
from appswitch.table.telemetry.counters import Counters
from appswitch.trap import core
from appswitch.trap.answering.waiting_calls import current_program
from support.modes import MODES, MYSELF
from support.program import wait_until
from support.switch import Switch
from system.relay.bench import A, Bench
from system.service.acting import start_actor

pytestmark = [pytest.mark.slow, pytest.mark.security, pytest.mark.skipif(MYSELF.uid != 0, reason="it needs root")]


def test_the_core_does_not_wait_for_a_device_that_its_user_makes_blocking(tmp_path: Path) -> None:
    with (
        closing(Bench(tmp_path, Counters(str(tmp_path / "counters")), core.for_relay())) as bench,
        bench.attach(A),
    ):
        program = bench.relay._programs.get(1)
        program.sends_to_hosts = True
        os.set_blocking(program.fd, True)
        assert bench.relay._core.send(bench.relay._queues[program], 1) == 0


def owner_in_call(
    switch: Switch, trigger: Callable[[], None], is_wanted: Callable[[procfs.BlockedSyscall], bool]
) -> int:
    """Stop the first worker in the first wanted system call after `trigger`, and return the owner of its work."""
    worker = next(each["pid"] for each in switch.ask("status")["processes"] if each["role"] == "worker-0")
    assert ptrace.interrupt(worker)
    os.waitpid(worker, ptrace.WALL)
    try:
        ptrace.request(ptrace.SETOPTIONS, worker, 0, ptrace.O_TRACESYSGOOD)
        trigger()
        pending_signal = 0
        while True:
            ptrace.request(ptrace.SYSCALL, worker, 0, pending_signal)
            _, status = os.waitpid(worker, ptrace.WALL)
            stop = signal.SIGTRAP if status >> 16 else os.WSTOPSIG(status)
            pending_signal = 0 if stop in (ptrace.SYSCALL_STOP, signal.SIGTRAP) else stop
            if stop == ptrace.SYSCALL_STOP and (call := procfs.blocked_syscall(worker)) and is_wanted(call):
                return current_program(f"{switch.run_dir}/state/pending-0")
    finally:
        ptrace.request(ptrace.DETACH, worker)


def test_the_work_of_the_core_has_an_owner(appswitch_command, actor_file: Path, python: str) -> None:
    with closing(Switch(MODES[0], appswitch_command)) as switch, ExitStack() as stack:
        switch.up("--workers", "2")
        actors = {}
        for name in ("web", "client"):  # the workers get programs in turn
            actors[name] = stack.enter_context(closing(start_actor(switch, actor_file.parent, python, name)))
            actors[name]("1")
        server, client = actors.values()
        number = next(row["id"] for row in switch.cli("ps", "-o", "json") if row["name"] == "web")

        def is_receiving_a_call(call: procfs.BlockedSyscall) -> bool:
            return call.call == NUMBERS["ioctl"] and call.arguments[1] == seccomp._RECV

        assert owner_in_call(switch, lambda: server.begin("l = listen(80)"), is_receiving_a_call) == number
        server.end()

        def is_reading_a_queue(call: procfs.BlockedSyscall) -> bool:
            return call.call == NUMBERS["accept4"]

        server.begin("accepted = l.accept()")
        wait_until(switch.parked, switch.describe)
        assert owner_in_call(switch, lambda: client.begin("s = call('web', 80)"), is_reading_a_queue) == number
        client.end()
        server.end()
