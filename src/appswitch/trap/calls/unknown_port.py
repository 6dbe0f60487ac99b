"""A connect() to a port of another host's program that is not in the table: it may be brand new.

A server can tell its client of a port (FTP's PORT) before its switch has told ours. So the hosts that have the virtual
IP are asked, in the `background`. If none has a listener, the connect is refused; otherwise it waits for the row.
"""

from __future__ import annotations

import errno
import time
from collections.abc import Callable

from appswitch.linux.timers import Timer
from appswitch.model.flow import Flow
from appswitch.model.routing.decision import found_service
from appswitch.model.routing.resolve import where
from appswitch.trap.program import TrappedProgram
from appswitch.trap.transports.detached import DetachedConnect
from appswitch.trap.worker import Worker

#: Seconds for the hosts' answers, or the row. It covers one lost update, which is requested again after 0.2 s.
ANSWER_TIMEOUT = 0.3
#: Seconds for the row, once a host has said that it has a listener.
ROW_TIMEOUT = 5.0


def deadline(worker: Worker, program: TrappedProgram, destination: bytes, port: int) -> float | None:
    """Until when to wait; None if the connect can be refused now."""
    vip, _ = where(program.identity, destination)
    if worker.hosts.ring is None or vip == program.identity.vip or worker.table.own_claims(vip):
        return None
    now = time.monotonic()
    until = worker.table_waiters.deadline_for_port(destination, port, now, ANSWER_TIMEOUT)
    return until if until > now else None


def wait(connect: DetachedConnect, until: float, flow: Flow, began: int, found: Callable[[], object]) -> None:
    """Call `found` when the table has the port, or refuse the connect."""
    worker, (destination, port) = connect.worker, connect.end.peer
    waiters, waiting = worker.table_waiters, True

    def stop() -> None:
        nonlocal waiting
        waiting = False
        timer.cancel()

    def look() -> bool:
        if waiting and found_service(worker.decide(connect.program, destination, port)):
            stop()
            waiters.on_port_found(destination, port)
            found()
        return waiting

    def refuse() -> None:
        if look():
            stop()
            worker.counters.add("refused")
            worker.flows.add(flow.refused(), began)
            connect.fail(errno.ECONNREFUSED)

    def answered(listens: bool) -> None:
        if not listens:
            waiters.on_port_found(destination, port)  # they can be asked again
            refuse()
        elif waiting:
            waiters.extend_port_deadline(destination, port, time.monotonic() + ROW_TIMEOUT)
            timer.start(ROW_TIMEOUT)

    timer = Timer(worker.events, refuse)
    timer.start(until - time.monotonic())
    connect.abort = stop
    waiters.add(look)
    worker.relay.ask(destination, port, answered)
