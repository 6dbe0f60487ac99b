"""Implements `run --wait-for`: leaves a trapped connect(), blocking or not, unanswered until its service exists.

With `--wait-in-background`, a non-blocking connect() returns instead, and waits as a `BackgroundConnect`. So it does
after a signal that may have asked the program to exit.

A program's `wait_for` has (name, port or 0 for any, the name's predicted virtual IP). See docs/guides/run.md.
"""

import errno
import os
import time
from functools import partial
from socket import SO_SNDTIMEO

from appswitch.linux.arch import NR
from appswitch.linux.events import clock
from appswitch.linux.events.timers import Timer
from appswitch.linux.process import procfs
from appswitch.model.address import is_v4
from appswitch.model.containers.engine_namespace import direct_source
from appswitch.model.routing.cluster_ip import found_service
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.model.routing.results import Refuse
from appswitch.model.telemetry.flow import NO_LISTENER, Flow
from appswitch.table import instances, names, redirects
from appswitch.table.telemetry.port_hints import with_other_ports
from appswitch.trap.answering.table_waiters import Key
from appswitch.trap.answering.waiting_calls import deadline_of
from appswitch.trap.calls import dispatch, wait_reasons
from appswitch.trap.program import TrappedProgram
from appswitch.trap.signals import exit_requests
from appswitch.trap.transports.attempt import Attempt, flow_of
from appswitch.trap.transports.background import BackgroundConnect, unrouted_addresses
from appswitch.trap.worker import Handler, Worker

#: Seconds between checks for a blocked signal, which does not interrupt a parked call.
_SIGNAL_INTERVAL = 0.5


def wait_target(worker: Worker, program: TrappedProgram, destination: bytes, port: int) -> bytes:
    """Return the address to route. `run` predicts an awaited name's virtual IP, but the name may get another one."""
    for name, awaited_port, vip in program.options.wait_for:
        if destination == vip and awaited_port in (0, port):
            actual_vip = _vip_of(worker, program, name)
            if actual_vip is not None and is_v4(actual_vip) == is_v4(destination):
                return instances.address_of(worker.table, program.options.linked(name), actual_vip)
    return destination


def _vip_of(worker: Worker, program: TrappedProgram, name: str) -> bytes | None:
    return names.vip_for(worker.table, program.options.linked(name), program.identity, program.container)


def is_missing(worker: Worker, program: TrappedProgram, destination: bytes, port: int) -> bool:
    """Return whether the program waits for this service, and the service is not up."""
    return not _is_up(worker, program, destination, port) and bool(_awaited_name(worker, program, destination, port))


def park_if_absent(attempt: Attempt, destination: bytes, port: int, raw: bytes, retry: Handler) -> bool:
    """Make the connect wait and return True if its awaited service is missing. `raw` is its sockaddr.

    When the service is up, `retry` repeats a parked call.
    """
    worker = attempt.worker
    program = attempt.program
    call = attempt.call
    if not is_missing(worker, program, destination, port):
        worker.table_waiters.forget(attempt.cookie)
        return False
    _explain_later(worker, program, destination, port)
    key = call.tid, destination, port
    deadline = worker.table_waiters.deadline_for_thread(key, time.monotonic(), program.options.wait_timeout)
    if not _must_return(attempt):
        worker.table_waiters.remember(attempt.cookie, raw)
        _park(attempt, key, deadline, retry)
        return True
    worker.table_waiters.forget(attempt.cookie, key)
    connect = BackgroundConnect.install(attempt, unrouted_addresses(attempt, destination, port))
    connect.prolong()
    in_background(connect, deadline)
    connect.promised = call.nr == NR.getsockopt  # SO_ERROR has no value for a connect in progress
    program.answer(call, errno.EINPROGRESS)
    return True


def _must_return(attempt: Attempt) -> bool:
    """Return whether the caller may be an event loop that must keep running, by the program's option or to exit."""
    program = attempt.program
    if not attempt.open_flags() & os.O_NONBLOCK:
        return False
    if program.options.wait_in_background:
        return True
    exiting_until = attempt.worker.table_waiters.exiting_until
    thread = program.number, attempt.call.tid
    now = time.monotonic()
    if _may_be_exiting(attempt):
        exiting_until[thread] = now + program.options.wait_timeout  # a pool's next connect must not stop it again
    return now < exiting_until.get(thread, 0.0)


def _may_be_exiting(attempt: Attempt) -> bool:
    """Return whether the caller has a pending request to exit, or one may have interrupted its last parked call."""
    waiters = attempt.worker.table_waiters
    call = attempt.call
    if exit_requests.is_pending(call.tid):
        return True
    if (thread := (attempt.program.number, call.tid)) not in waiters.unanswered:
        return False
    if exit_requests.is_explained_by(waiters.unanswered.pop(thread)):
        return False
    if call.nr == NR.connect and attempt.cookie in waiters.destinations:
        return exit_requests.is_possible(call.tid)
    # The program reads SO_ERROR instead of repeating the call. That will report success early, so be more certain.
    return exit_requests.is_likely(call.tid)


def _park(attempt: Attempt, key: Key, deadline: float, retry: Handler) -> None:
    """Leave the call unanswered until its service is up, or until the deadline."""
    worker = attempt.worker
    program = attempt.program
    call = attempt.call
    _, destination, port = key
    code = _timeout_error(worker, program, destination, port)
    socket_deadline = deadline_of(attempt.sock, SO_SNDTIMEO)
    if socket_deadline < deadline:
        deadline = socket_deadline
        code = errno.EINPROGRESS  # socket(7), SO_SNDTIMEO
    waiting = worker.pending.park(program, call)
    cookie = attempt.cookie

    def check() -> bool:
        """Resume the call if the service exists now. Returns whether it is still waiting."""
        if waiting.is_pending() and _is_up(worker, program, wait_target(worker, program, destination, port), port):
            waiting.resume(resume)
        return not waiting.done

    def resume() -> None:
        worker.table_waiters.forget(cookie, key)
        worker.handle(retry, program, call)

    def give_up() -> None:
        worker.table_waiters.forget(cookie, key)
        worker.counters.add("refused")
        attempt.record(_timed_out(worker, program, destination, attempt.flow(destination, port)))
        program.answer(call, code)

    def check_signals() -> None:
        children = exit_requests.running_children(call.tid)  # an exit that has not interrupted it explains nothing
        is_woken = not procfs.is_undisturbed(call.tid)  # an interrupted call stays pending for a while
        if exit_requests.is_pending(call.tid):
            waiting.resume(partial(worker.handle, retry, program, call))
        elif waiting.is_pending():
            if not is_woken:
                worker.table_waiters.unanswered[program.number, call.tid] = children
            signal_timer.start(_SIGNAL_INTERVAL)

    def note_answer() -> None:
        if not waiting.cancelled:
            worker.table_waiters.unanswered.pop((program.number, call.tid), None)

    worker.table_waiters.unanswered[program.number, call.tid] = exit_requests.running_children(call.tid)
    waiting.at_end(note_answer)
    waiting.until(deadline, give_up)
    worker.table_waiters.add(check)
    if attempt.open_flags() & os.O_NONBLOCK:
        signal_timer = Timer(worker.events, check_signals)
        signal_timer.start(_SIGNAL_INTERVAL)
        waiting.at_end(signal_timer.cancel)


def in_background(connect: BackgroundConnect, deadline: float) -> None:
    """Dispatch the connect when its service is up, or fail it at the deadline."""
    worker = connect.worker
    program = connect.program
    destination, port = connect.end.peer
    is_waiting = True

    def stop() -> None:
        nonlocal is_waiting
        is_waiting = False
        timer.cancel()
        worker.table_waiters.recheck()

    def check() -> bool:
        if is_waiting and _is_up(worker, program, wait_target(worker, program, destination, port), port):
            stop()
            if connect.is_still_wanted():
                retarget(connect)
                connect.started_at = clock.now()
                dispatch.resume(connect, *connect.end.peer)
        return is_waiting

    def give_up() -> None:
        stop()
        if connect.is_still_wanted():
            worker.counters.add("refused")
            worker.flows.add(_timed_out(worker, program, destination, flow_of(worker, program, destination, port)))
            connect.fail(_timeout_error(worker, program, destination, port))

    timer = Timer(worker.events, give_up)
    timer.start(deadline - time.monotonic())
    connect.abort = stop
    worker.table_waiters.add(check)


def retarget(connect: BackgroundConnect) -> None:
    """Direct a connect to the address that its awaited name has got since it began."""
    destination, port = connect.end.peer
    connect.end.peer = wait_target(connect.worker, connect.program, destination, port), port


def _explain_later(worker: Worker, program: TrappedProgram, destination: bytes, port: int) -> None:
    def is_up() -> bool:
        return _is_up(worker, program, wait_target(worker, program, destination, port), port)

    if name := _awaited_name(worker, program, destination, port):
        wait_reasons.explain_later(worker, program, name, port, is_up)


def _timed_out(worker: Worker, program: TrappedProgram, destination: bytes, flow: Flow) -> Flow:
    """Return the flow of a connect that has waited in vain, with the hints that it would have without waiting."""
    name = _awaited_name(worker, program, destination, flow.port)
    if name and _vip_of(worker, program, name) is None:
        return flow.refused(f"{NO_LISTENER}; {name}: {wait_reasons.reason(worker.table, program, name, flow.port)}")
    target = wait_target(worker, program, destination, flow.port)
    decision = worker.decide(program, target, flow.port)
    flow = flow.refused(decision.reason if isinstance(decision, Refuse) else NO_LISTENER)
    return with_other_ports(worker.table, program.identity, target, flow)


def _timeout_error(worker: Worker, program: TrappedProgram, destination: bytes, port: int) -> int:
    decision = worker.decide(program, destination, port)
    return decision.error if isinstance(decision, Refuse) else errno.EHOSTUNREACH


def _is_up(worker: Worker, program: TrappedProgram, destination: bytes, port: int) -> bool:
    """Return whether the service exists. An instance that serves nothing yet is starting, even if others serve."""
    if not found_service(worker.decide(program, destination, port)):
        return False
    instance = redirects.to_instance(worker.table, destination)
    return instance is None or any(
        (row.host, row.program) in instance.programs for row in worker.table.under(instance.vip)
    )


def _awaited_name(worker: Worker, program: TrappedProgram, destination: bytes, port: int) -> str | None:
    """Return the name of `--wait-for` that covers this destination, if any."""
    identity = program.identity
    vip, _ = vip_and_destination(identity, destination)
    is_own_vip = vip == identity.vip
    if (instance := redirects.to_instance(worker.table, destination)) is not None:
        vip = instance.vip
    if (container := program.container) is not None:
        # The engine's resolver may have returned the address of a container that is not listening yet.
        engine_namespaces = worker.table.engine_namespaces
        target = engine_namespaces.at(destination, own_namespace := engine_namespaces.of(container))
        if target is not None and direct_source(identity, own_namespace, target, destination) is not None:
            vip = target.vip
    for name, awaited_port, expected in program.options.wait_for:
        if awaited_port not in (0, port):
            continue
        actual_vip = _vip_of(worker, program, name)
        # Programs that share a virtual IP reach each other over loopback, whatever their names will be.
        if vip in (actual_vip, expected) or (is_own_vip and awaited_port and actual_vip is None):
            return name
    return None
