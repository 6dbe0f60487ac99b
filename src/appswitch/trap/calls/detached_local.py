"""Completes a `DetachedConnect` to a service whose first instance is on this host.

The two sides get a TCP connection over the host's loopback. A `Reach` is the decision to connect to the service.
"""

from __future__ import annotations

import errno
from collections.abc import Sequence
from contextlib import ExitStack, closing

from appswitch.model.routing.results import Reach
from appswitch.model.service import Service
from appswitch.peer import tcp
from appswitch.peer.handoff import Note
from appswitch.table.connections.ends import REMOTE
from appswitch.trap.inbound.ingress_delivery import deliver_to
from appswitch.trap.sockets import copy_to_remote
from appswitch.trap.transports import full_queue, remote
from appswitch.trap.transports.attempt import flow_of
from appswitch.trap.transports.background import DetachedConnect
from appswitch.trap.transports.local_failover import offer


def dial(connect: DetachedConnect, reach: Reach, port: int, rows: Sequence[Service], started_at: int) -> None:
    """Connect to the first of these instances that takes the client."""
    worker = connect.worker
    note = Note(REMOTE, *connect.end.local, reach.destination, port)
    try:
        ours, theirs = tcp.loopback_pair()
    except OSError:
        connect.fail(errno.ENOBUFS)
        return
    with ExitStack() as unless_connected, closing(theirs):
        unless_connected.callback(ours.close)
        copy_to_remote(connect.end.options, ours)
        taken, full, others = offer(worker, rows, lambda row: deliver_to(worker, row, theirs, note))
        if taken is None and others:
            remote.dial(connect, reach, port, others, started_at)
            return
        if taken is None and not full:
            worker.counters.add("refused")
            worker.flows.add(flow_of(worker, connect.program, *connect.end.peer).refused(), started_at)
            connect.fail(errno.ECONNREFUSED)
            return
        if taken is None:
            full_queue.put(worker, full[0], theirs.fileno(), note, connect.program)
        unless_connected.pop_all()
    worker.counters.add("tcp")
    worker.flows.reached(connect.program.number, reach, taken[0] if taken else full[0], "tcp", started_at)
    connect.succeed(ours)
