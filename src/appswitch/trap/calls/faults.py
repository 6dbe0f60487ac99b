"""Applies injected faults (`appswitch fault`) to TCP connects. A worker imports this module when it meets the first.

A connect that hangs or is delayed is *suspended*. It becomes a `DetachedConnect`, so the program waits as it would for
a slow network. The connects of a health command are exempt, so that they neither use up a fault nor count as its hits.
They are exempt from `--cut` too.

Under the kernel generator, connect() succeeds at once despite a fault. A refusal then arrives as a reset, and a hang or
a delay holds back the first data. A port on which nothing listens is refused as usual.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from appswitch.launch import check_runner
from appswitch.linux.events.timers import Timer
from appswitch.model import faults
from appswitch.model.faults import InjectedFault
from appswitch.model.options import host_ports
from appswitch.model.options.health import COMMAND
from appswitch.model.routing import cluster_ip
from appswitch.model.routing.host_loopback import MACHINE
from appswitch.model.routing.results import Deny
from appswitch.model.service import TCP
from appswitch.model.telemetry.flow import FAILED, REFUSED
from appswitch.trap.program import TrappedProgram
from appswitch.trap.transports.attempt import Attempt, flow_of
from appswitch.trap.transports.background import Connect
from appswitch.trap.transports.detached import DetachedConnect
from appswitch.trap.worker import Worker


def take(connect: Connect, address: bytes, port: int) -> InjectedFault | None:
    """Return the fault that applies to a new connect, after counting and recording its hit. A denial takes none."""
    worker = connect.worker
    program = connect.program
    matching = worker.decisions.fault_matcher.matching(program.linked_caller, address, port, TCP)
    if not matching or _is_denied(worker, program, address, port):
        return None
    if faults.is_wrong_family(address, partial(_is_served_host_port, worker, program, port)):
        return None
    if _is_health_command(connect, port):
        return None
    if (fault := worker.table.faults.take(matching)) is None:
        return None
    worker.counters.add("injected_faults")
    if fault.effect != faults.DELAY:  # a delayed connect is recorded with its outcome
        verdict = REFUSED if fault.effect == faults.REFUSE else FAILED
        worker.flows.add(flow_of(worker, program, address, port)._replace(verdict=verdict, rule=fault.reason))
    return fault


def suspending(connect: Connect, address: bytes, port: int) -> InjectedFault | None:
    """Return the fault for which an earlier worker has suspended a pending connect. That is no new hit."""
    worker = connect.worker
    if not worker.has_inherited_suspensions:
        return _probably_suspending(connect, address, port)
    fault_id, _ = worker.fault_suspensions.get(connect.cookie, (None, 0.0))
    return next((fault for fault in worker.table.faults.all() if fault.id == fault_id), None)


def _probably_suspending(connect: Connect, address: bytes, port: int) -> InjectedFault | None:
    """Return the oldest matching fault that has suspended any connect."""
    worker = connect.worker
    program = connect.program
    to = worker.decisions.fault_matcher.dialed(program.linked_caller, address, port, TCP)
    now = time.monotonic()
    for fault in worker.table.faults.all():
        has_suspended = fault.suspends and fault.taken and fault.is_in_force(now)
        if has_suspended and fault.is_from(program.number, program.identity) and fault.to.matches(to):
            return fault
    return None


def suspend(
    connect: DetachedConnect, fault: InjectedFault, after_delay: Callable[[], object], after_fault: Callable[[], object]
) -> None:
    """Call `after_delay` when the delay is over, or `after_fault` if the fault ends first."""
    worker = connect.worker
    is_suspended = True

    def stop() -> None:
        nonlocal is_suspended
        is_suspended = False
        timer.cancel()
        worker.fault_suspensions.pop(connect.cookie, None)
        stop_watching()
        worker.table_waiters.recheck()

    def release(proceed: Callable[[], object]) -> None:
        stop()
        if connect.is_still_wanted():
            connect.delay_rule = fault.reason if fault.effect == faults.DELAY else ""
            proceed()

    def check() -> bool:
        if is_suspended and all(each.id != fault.id for each in worker.table.faults.in_force()):
            release(after_fault)
        return is_suspended

    until = time.monotonic() + fault.delay if fault.effect == faults.DELAY else fault.expires_at
    _, until = worker.fault_suspensions.setdefault(connect.cookie, (fault.id, until))  # an earlier worker's time stands
    timer = Timer(worker.events, partial(release, after_delay if until < fault.expires_at else after_fault))
    timer.start_at(min(until, fault.expires_at))
    connect.abort = stop
    # A delayed client may have sent its request and shut down. One that hangs has given up by then.
    stop_watching = connect.watch_client(allow_shutdown=fault.effect == faults.DELAY)
    worker.table_waiters.add(check)


def _is_health_command(connect: Connect, port: int) -> bool:
    """Return whether the program's health command makes a connect, judging by its thread or else by its ports."""
    health = connect.program.options.health
    if health is None or health.kind != COMMAND:
        return False
    if isinstance(connect, Attempt) or connect.thread:
        return check_runner.is_descendant(connect.thread)
    for sock in check_runner.command_sockets():
        with suppress(OSError):  # it is not connected
            if sock.getsockname()[1:2] == connect.end.local[1:] and sock.getpeername()[1] == port:
                return True
    return False


def _is_served_host_port(worker: Worker, program: TrappedProgram, port: int, address: bytes) -> bool:
    """Return whether `--host-port` leads from this address to a server of the machine."""
    if not host_ports.includes(program.options.host_port, port):
        return False
    to = worker.machine_ports.lookup(program.identity, address, port)
    return to is not None and to.listener == MACHINE and not to.binder


def _is_denied(worker: Worker, program: TrappedProgram, address: bytes, port: int) -> bool:
    decision = worker.decide(program, address, port)
    if isinstance(decision, cluster_ip.Translate):
        decision = next(cluster_ip.choices(decision, (address, port), 0, partial(worker.decide, program))).decision
    return isinstance(decision, Deny)
