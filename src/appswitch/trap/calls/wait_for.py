"""Implements `run --wait-for`: leaves a trapped connect(), blocking or not, unanswered until its service exists.

A program's `wait_for` has (name, port or 0 for any, the name's predicted virtual IP). See docs/guides/run.md.
"""

from __future__ import annotations

import errno
import time
from socket import SO_SNDTIMEO

from appswitch.model.address import is_v4
from appswitch.model.containers.engine_namespace import direct_source
from appswitch.model.routing.cluster_ip import found_service
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.model.routing.results import Refuse
from appswitch.table import instances, names, redirects
from appswitch.trap.answering.waiting_calls import deadline_of
from appswitch.trap.program import TrappedProgram
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.worker import Handler, Worker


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


def hold(attempt: Attempt, destination: bytes, port: int, raw: bytes, retry: Handler) -> bool:
    """Hold the call and return True if its awaited service is missing. `raw` is its sockaddr; `retry` repeats it."""
    worker = attempt.worker
    program = attempt.program
    call = attempt.call
    worker.table_waiters.forget(attempt.cookie)
    decision = worker.decide(program, destination, port)
    if _is_up(worker, program, destination, port) or not _is_awaited(attempt, destination, port):
        return False
    key = call.tid, destination, port
    deadline = worker.table_waiters.deadline_for_thread(key, time.monotonic(), program.options.wait_timeout)
    code = decision.error if isinstance(decision, Refuse) else errno.EHOSTUNREACH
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
        attempt.record(attempt.flow(destination, port).refused())
        program.fail(call, code)

    waiting.until(deadline, give_up)
    worker.table_waiters.hold(cookie, raw)
    worker.table_waiters.add(check)
    return True


def _is_up(worker: Worker, program: TrappedProgram, destination: bytes, port: int) -> bool:
    """Return whether the service exists. An instance that serves nothing yet is starting, even if others serve."""
    if not found_service(worker.decide(program, destination, port)):
        return False
    instance = redirects.to_instance(worker.table, destination)
    return instance is None or any(
        (row.host, row.program) in instance.programs for row in worker.table.under(instance.vip)
    )


def _is_awaited(attempt: Attempt, destination: bytes, port: int) -> bool:
    identity = attempt.program.identity
    vip, _ = vip_and_destination(identity, destination)
    is_own_vip = vip == identity.vip
    if (instance := redirects.to_instance(attempt.worker.table, destination)) is not None:
        vip = instance.vip
    if (container := attempt.program.container) is not None:
        # The engine's resolver may have returned the address of a container that is not listening yet.
        engine_namespaces = attempt.worker.table.engine_namespaces
        target = engine_namespaces.at(destination, own_namespace := engine_namespaces.of(container))
        if target is not None and direct_source(identity, own_namespace, target, destination) is not None:
            vip = target.vip
    for name, awaited_port, expected in attempt.program.options.wait_for:
        if awaited_port not in (0, port):
            continue
        actual_vip = _vip_of(attempt.worker, attempt.program, name)
        # Programs that share a virtual IP reach each other over loopback, whatever their names will be.
        if vip in (actual_vip, expected) or (is_own_vip and awaited_port and actual_vip is None):
            return True
    return False
