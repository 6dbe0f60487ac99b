"""Connects to the first of a service's instances that takes the client, on this host or on another.

A `Reach` is the decision to connect to the service, and a `row` describes one instance. A *carrier* is a Unix
connection that brings a listener the server's socket and the addresses.
"""

from __future__ import annotations

import _socket
import errno
import os
from collections.abc import Sequence
from contextlib import closing
from functools import partial

from appswitch.model.routing.results import (
    Reach,
)
from appswitch.model.service import KERNEL_LISTENER, Service
from appswitch.peer import handoff
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.trap.answering import answers
from appswitch.trap.calls.accept import deliver_established
from appswitch.trap.inbound import ingress_delivery
from appswitch.trap.listeners.listener_options import RECEIVE_BUFFER, read_window
from appswitch.trap.program import Failure
from appswitch.trap.sockets import Listener
from appswitch.trap.transports import full_queue, remote, tcp, unix
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.transports.background import Connect
from appswitch.trap.transports.detached import DetachedConnect
from appswitch.trap.transports.local_failover import CLOSED, offer


def connect(client: Connect, reach: Reach, ordered: Sequence[Service], port: int) -> int:
    """Try each instance in order, and then queue at one whose queue is full. Return 0, or the last one's errno."""
    addresses = client.addresses_for(reach, port)
    if isinstance(client, Attempt):
        return try_trapped(client, reach, ordered, addresses)
    return _try_detached(client, reach, ordered, addresses)


def try_trapped(attempt: Attempt, reach: Reach, ordered: Sequence[Service], addresses: ConnectionAddresses) -> int:
    """Try the instances for a trapped call, as `connect` describes."""
    worker = attempt.worker
    attempt.reach = reach
    if ordered and _connect_through_gate(attempt, ordered[0], addresses):
        return 0
    taken, full, untried = offer(worker, ordered, partial(_reserve, attempt), CLOSED)
    if taken is not None:
        row, slot = taken
        if slot is None:
            tcp.connect(attempt, partial(_defer, attempt, row), addresses)
        elif isinstance(slot, Listener):
            connect_locally(attempt, row.transport, partial(deliver_established, worker, slot), addresses)
        else:
            with closing(slot):
                connect_locally(
                    attempt, row.transport, partial(_by_carrier, attempt, row, slot), addresses, queued=True
                )
        return 0
    code = _try_remote(attempt, untried, addresses) if untried else errno.ECONNREFUSED
    if code and full:
        _select_instance(attempt, full[0])
        handler = partial(attempt.handler, started_at=attempt.started_at)
        full_queue.wait(attempt, full[0], addresses, partial(worker.handle, handler, attempt.program, attempt.call))
        return 0
    attempt.row = None
    attempt.server_program = 0
    return code


def _connect_through_gate(attempt: Attempt, row: Service, addresses: ConnectionAddresses) -> bool:
    """Connect straight to the instance if it has the kernel generator, and return whether that was possible."""
    dialer = attempt.worker.gate_dialer
    if row.transport != KERNEL_LISTENER or row.remote or dialer is None:
        return False
    _select_instance(attempt, row)
    return dialer.connect(attempt, row, addresses)


def _try_detached(
    client: DetachedConnect, reach: Reach, ordered: Sequence[Service], addresses: ConnectionAddresses
) -> int:
    worker = client.worker
    if ordered[0].remote:
        return remote.dial(client, reach, addresses.server_port, ordered)
    with client.local_connection(ordered) as (theirs, complete):
        taken, full, untried = offer(
            worker, ordered, lambda row: ingress_delivery.deliver_to(worker, row, theirs, addresses)
        )
        if taken is None:
            code = remote.dial(client, reach, addresses.server_port, untried) if untried else errno.ECONNREFUSED
            if not (code and full):
                return code
            if not worker.backlog_waiters.has_room(full[0].cookie):
                worker.counters.add("backlog_full")
                return errno.ENOBUFS
            full_queue.put(worker, full[0], theirs.fileno(), addresses, client.program)
        transport = client.flow_transport or "tcp"
        worker.counters.add(transport)
        worker.flows.reached(client.program.number, reach, taken[0] if taken else full[0], transport, client.started_at)
        complete()
    return 0


def _reserve(attempt: Attempt, row: Service) -> Listener | _socket.socket | None:
    """Return the instance's listener if a thread waits in its accept(), or else a carrier in its accept queue.

    Return None if the connection is to wait for the client's data first.
    """
    listener = _select_instance(attempt, row)
    if attempt.worker.deferred.takes(row):
        return None
    if listener is not None and listener.waiting and attempt.worker.listeners.accepting.has_waiters(listener):
        return listener
    return handoff.open_carrier(row.listener)


def _select_instance(attempt: Attempt, row: Service) -> Listener | None:
    """Record the chosen instance in the attempt, for the TCP transport. Returns its listener if this worker has it."""
    listener = attempt.worker.listeners.get(row.cookie)
    attempt.row = row
    attempt.dual = row.dual
    attempt.server_program = row.program
    attempt.window = listener.options.get(RECEIVE_BUFFER) if listener else read_window(row.cookie)
    return listener


def connect_locally(
    attempt: Attempt,
    service_transport: str,
    deliver: unix.Deliver,
    addresses: ConnectionAddresses,
    *,
    queued: bool = False,
) -> None:
    """Connect the caller by TCP or a Unix pair, and pass the server's socket to `deliver`."""
    if unix.is_possible(attempt, service_transport):
        unix.connect(attempt, deliver, addresses, queued=queued)
    else:
        tcp.connect(attempt, deliver, addresses)


def _defer(attempt: Attempt, row: Service, server_fd: int, addresses: ConnectionAddresses) -> None:
    attempt.worker.deferred.hold(row, os.dup(server_fd), addresses, attempt.program.number)


def _by_carrier(
    attempt: Attempt, row: Service, carrier: _socket.socket, server_fd: int, addresses: ConnectionAddresses
) -> None:
    """Send the server's socket over a carrier, which already has a place in the listener's queue."""
    try:
        answers.send_carrier(carrier, server_fd, addresses)
    except OSError:  # the listener has just closed
        full_queue.put(attempt.worker, row, server_fd, addresses, attempt.program)


def _try_remote(attempt: Attempt, rows: Sequence[Service], addresses: ConnectionAddresses) -> int:
    """Try these instances over the host's TCP, including any on this host. Return 0, or the last one's errno."""
    try:
        remote.connect_remote(attempt, rows, addresses)
    except Failure as failure:
        return failure.errno
    return 0
