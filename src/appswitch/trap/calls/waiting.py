"""`--wait-for`: a connect() to a service that is not there yet is held until it is, or until the time-out.

It is decided again when the table has changed. A non-blocking connect() is held as well, in the call itself
(docs/transparency.md)."""

from __future__ import annotations

import errno
import time
from socket import SO_SNDTIMEO
from typing import TYPE_CHECKING

from appswitch.linux.view import release
from appswitch.model.address import is_v4
from appswitch.model.containers.sandbox import direct_source
from appswitch.model.routing.decision import Refuse, found_service
from appswitch.model.routing.resolve import where
from appswitch.table import names
from appswitch.trap.program import cookie_of
from appswitch.trap.waiting_calls import deadline_of

if TYPE_CHECKING:
    from appswitch.linux.seccomp import Call
    from appswitch.trap.program import TrappedProgram
    from appswitch.trap.transports.attempt import Attempt
    from appswitch.trap.worker import Handler, Worker


def meant(worker: Worker, program: TrappedProgram, destination: bytes, port: int) -> bytes:
    """The address to decide on: where the name that is waited for lives, if that is not where it was expected."""
    for name, wanted, vip in program.options.wait_for:
        if destination == vip and wanted in (0, port):
            there = _vip_of(worker, program, name)
            if there is not None and is_v4(there) == is_v4(destination):
                return there
    return destination


def _vip_of(worker: Worker, program: TrappedProgram, name: str) -> bytes | None:
    container = None if program.engine is None else program.engine.container
    return names.vip_for(worker.table, program.options.linked(name), program.identity, container)


def hold(attempt: Attempt, destination: bytes, port: int, raw: bytes, again: Handler) -> bool:
    """Park this connect() if it goes to a service that the program waits for and that is not there.

    `raw`: the address as the program gave it; `again` makes the call anew.
    """
    worker, program, call = attempt.worker, attempt.program, attempt.call
    worker.table_waiters.forget(attempt.cookie)
    decision = worker.decide(program, destination, port)
    if found_service(decision) or not _waited_for(attempt, destination, port):
        return False
    key = call.tid, destination, port
    deadline = worker.table_waiters.deadline_for_thread(key, time.monotonic(), program.options.wait_timeout)
    code = decision.error if isinstance(decision, Refuse) else errno.EHOSTUNREACH
    latest = deadline_of(attempt.sock, SO_SNDTIMEO)
    if latest < deadline:
        deadline, code = latest, errno.EINPROGRESS  # socket(7), SO_SNDTIMEO
    waiting = worker.pending.park(program, call)
    cookie = attempt.cookie

    def look() -> bool:
        """Does it go on waiting?"""
        if waiting.is_pending():
            decision = worker.decide(program, meant(worker, program, destination, port), port)
            if found_service(decision):
                waiting.resume(go_on)
        return not waiting.done

    def go_on() -> None:
        worker.table_waiters.forget(cookie, key)
        worker.handle(again, program, call)

    def give_up() -> None:
        worker.table_waiters.forget(cookie, key)
        worker.counters.add("refused")
        attempt.record(attempt.flow(destination, port).refused())
        program.fail(call, code)

    waiting.until(deadline, give_up)
    worker.table_waiters.hold(cookie, raw)
    worker.table_waiters.add(look)
    return True


def interrupted(worker: Worker, program: TrappedProgram, call: Call) -> bytes | None:
    """The address to which the socket of a call is still to be connected: a signal ended the call that waited.

    As natively the connect() goes on then; its outcome is what SO_ERROR tells.
    """
    sock = program.borrow(call, call.a0)
    try:
        return worker.table_waiters.held.get(cookie_of(sock))
    finally:
        release(sock)


def _waited_for(attempt: Attempt, destination: bytes, port: int) -> bool:
    identity = attempt.program.identity
    vip, _ = where(identity, destination)
    own = vip == identity.vip
    if (engine := attempt.program.engine) is not None:
        # The engine's resolver may have given the address of a container that does not listen yet.
        sandboxes = attempt.worker.table.sandboxes
        target = sandboxes.at(destination, ours := sandboxes.of(engine.container))
        if target is not None and direct_source(identity, ours, target, destination) is not None:
            vip = target.vip
    for name, wanted, expected in attempt.program.options.wait_for:
        if wanted not in (0, port):
            continue
        there = _vip_of(attempt.worker, attempt.program, name)
        # Programs of one virtual IP reach each other over loopback, whatever name they will have.
        if vip in (there, expected) or (own and wanted and there is None):
            return True
    return False
