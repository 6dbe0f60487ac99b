"""Handles a connect() to a port of another host's program that is not in the table, because it may be brand new.

A server can send its client a port number (as FTP does) before its listener's *row* in the service table has reached
this host. So the hosts that have the virtual IP are queried in the background. If none has a listener the connect is
refused, and otherwise it waits for the row.
"""

from __future__ import annotations

import errno
import time
from collections.abc import Callable

from appswitch.linux.timers import Timer
from appswitch.model.flow import Flow
from appswitch.model.routing.cluster_ip import found_service
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.trap.program import TrappedProgram
from appswitch.trap.transports.background import DetachedConnect
from appswitch.trap.worker import Worker

#: Seconds to wait for the hosts' answers, or the row. It covers one lost update, which is requested again after 0.2 s.
ANSWER_TIMEOUT = 0.3
#: Seconds to wait for the row once a host has confirmed its listener.
ROW_TIMEOUT = 5.0


def deadline(worker: Worker, program: TrappedProgram, destination: bytes, port: int) -> float | None:
    """Return the deadline for the port to appear, or None if the connect can be refused now."""
    vip, _ = vip_and_destination(program.identity, destination)
    in_cluster = worker.hosts.ring is not None
    if not in_cluster or vip == program.identity.vip or worker.table.own_claims(vip):
        return None
    now = time.monotonic()
    until = worker.table_waiters.deadline_for_port(destination, port, now, ANSWER_TIMEOUT)
    return until if until > now else None


def wait(connect: DetachedConnect, until: float, flow: Flow, started_at: int, on_found: Callable[[], object]) -> None:
    """Call `on_found` when the table has the port, or refuse the connect at the deadline `until`."""
    worker, (destination, port) = connect.worker, connect.end.peer
    waiters, waiting = worker.table_waiters, True

    def stop() -> None:
        nonlocal waiting
        waiting = False
        timer.cancel()

    def check() -> bool:
        if waiting and found_service(worker.decide(connect.program, destination, port)):
            stop()
            waiters.reset_port_deadline(destination, port)
            on_found()
        return waiting

    def refuse() -> None:
        if check():
            stop()
            worker.counters.add("refused")
            worker.flows.add(flow.refused(), started_at)
            connect.fail(errno.ECONNREFUSED)

    def on_answer(listens: bool) -> None:
        if not listens:
            waiters.reset_port_deadline(destination, port)  # so that the next connect may query the hosts again
            refuse()
        elif waiting:
            waiters.extend_port_deadline(destination, port, time.monotonic() + ROW_TIMEOUT)
            timer.start(ROW_TIMEOUT)

    timer = Timer(worker.events, refuse)
    timer.start(until - time.monotonic())
    connect.abort = stop
    waiters.add(check)
    worker.relay.ask(destination, port, on_answer)
