"""Connects to the first of a service's instances that takes the client, on this host or on another.

A `Reach` is the decision to connect to the service, and a `row` describes one instance. A *carrier* is a Unix
connection that brings a listener the server's socket and the addresses.
"""

import _socket
import errno
import os
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial

from appswitch.model.routing.results import (
    Reach,
)
from appswitch.model.service import KERNEL_LISTENER, Service
from appswitch.peer import handoff
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.trap.answering import answers
from appswitch.trap.calls.accept import deliver_established
from appswitch.trap.listeners.listener_options import RECEIVE_BUFFER, read_window
from appswitch.trap.program import Failure, TrappedProgram
from appswitch.trap.sockets import Listener
from appswitch.trap.transports import backlogged_connects, full_queue, remote, tcp, unix
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.transports.background import Connect
from appswitch.trap.transports.backlogged_connects import Reroute
from appswitch.trap.transports.detached import DetachedConnect
from appswitch.trap.transports.local_failover import CLOSED, offer
from appswitch.trap.worker import Worker

#: Room for one connection: a listener with a thread that waits in accept(), or a carrier in its queue. It is None if
#: the connection is to wait for the client's data first.
Slot = Listener | _socket.socket | None


def connect(client: Connect, reach: Reach, ordered: Sequence[Service], port: int, reroute: Reroute) -> int:
    """Try each instance in order, and then wait for one whose queue is full. Return 0, or the last one's errno."""
    addresses = client.addresses_for(reach, port)
    if isinstance(client, Attempt):
        return try_trapped(client, reach, ordered, addresses, reroute)
    return _try_detached(client, reach, ordered, addresses, reroute)


def try_trapped(
    attempt: Attempt, reach: Reach, ordered: Sequence[Service], addresses: ConnectionAddresses, reroute: Reroute
) -> int:
    """Try the instances for a trapped call, as `connect` describes."""
    worker = attempt.worker
    attempt.reach = reach
    if ordered and _connect_through_gate(attempt, ordered[0], addresses):
        return 0
    taken, full, untried = offer(worker, ordered, partial(_reserve, worker), CLOSED)
    if taken is not None:
        row, slot = taken
        with _delivery(worker, attempt.program, row, slot) as deliver:
            _select_instance(attempt, row)
            connect_locally(attempt, row.transport, deliver, addresses, queued=not isinstance(slot, Listener))
        return 0
    code = _try_remote(attempt, untried, addresses) if untried else errno.ECONNREFUSED
    if code and full:
        _select_instance(attempt, full[0])
        handler = partial(attempt.handler, started_at=attempt.started_at)
        retry = partial(worker.handle, handler, attempt.program, attempt.call)
        full_queue.wait(attempt, full[0], addresses, retry, reroute)
        return 0
    attempt.row = None
    attempt.server_program = 0
    return code


def wait_while_full(client: Connect, reach: Reach, port: int, reroute: Reroute) -> bool:
    """Keep a connect in progress and return True, if each instance is on this host and has a full queue.

    Unlike `connect`, this never chooses the server. So it returns False too if the client can have no placeholder.
    """
    worker, row = client.worker, reach.instances[0]
    if any(each.remote or not worker.listeners.is_queue_full(each.cookie) for each in reach.instances):
        return False
    if not worker.backlog_waiters.has_room(row.cookie):
        return False
    addresses = client.addresses_for(reach, port)
    if isinstance(client, Attempt):
        client.reach = reach
        return backlogged_connects.begin(client, row, addresses, reroute, interrupt=False)
    backlogged_connects.wait(client, reach, row, reroute)
    return True


def _connect_through_gate(attempt: Attempt, row: Service, addresses: ConnectionAddresses) -> bool:
    """Connect straight to the instance if it has the kernel generator, and return whether that was possible."""
    dialer = attempt.worker.gate_dialer
    if row.transport != KERNEL_LISTENER or row.remote or dialer is None:
        return False
    _select_instance(attempt, row)
    return dialer.connect(attempt, row, addresses)


def _try_detached(
    client: DetachedConnect, reach: Reach, ordered: Sequence[Service], addresses: ConnectionAddresses, reroute: Reroute
) -> int:
    worker = client.worker
    taken, full, untried = offer(worker, ordered, partial(_reserve, worker), CLOSED)
    if taken is not None:
        row, slot = taken
        with _delivery(worker, client.program, row, slot) as deliver:
            _complete_detached(client, reach, row, deliver, addresses)
        return 0
    code = remote.dial(client, reach, addresses.server_port, untried) if untried else errno.ECONNREFUSED
    if not (code and full):
        return code
    if not client.is_established:
        backlogged_connects.wait(client, reach, full[0], reroute)
        return 0
    # It is too late to hold the client back, so its connection waits.
    if not worker.backlog_waiters.has_room(full[0].cookie):
        worker.counters.add("backlog_full")
        return errno.ENOBUFS
    put = partial(full_queue.put, worker, full[0], client=client.program)
    _complete_detached(client, reach, full[0], put, addresses)
    return 0


def _complete_detached(
    client: DetachedConnect, reach: Reach, row: Service, deliver: unix.Deliver, addresses: ConnectionAddresses
) -> None:
    """Connect the client to an instance of this host, and pass the server's socket to `deliver`."""
    worker = client.worker
    with client.local_connection([row]) as (theirs, complete):
        if row.uid != os.geteuid():
            os.fchown(theirs.fileno(), row.uid, -1)  # for `ss`, and for routing rules by user
        deliver(theirs.fileno(), addresses)
        transport = client.flow_transport or "tcp"
        worker.counters.add(transport)
        worker.flows.reached(client.program.number, reach, row, transport, client.started_at)
        complete()


def _reserve(worker: Worker, row: Service) -> Slot:
    """Return the instance's listener if a thread waits in its accept(), or else a carrier in its accept queue."""
    if worker.deferred.takes(row):
        return None
    listener = worker.listeners.get(row.cookie)
    if listener is not None and listener.waiting and worker.listeners.accepting.has_waiters(listener):
        return listener
    return handoff.open_carrier(row.listener)


@contextmanager
def _delivery(worker: Worker, client: TrappedProgram, row: Service, slot: Slot) -> Iterator[unix.Deliver]:
    """Yield the function that passes the server's socket to a reserved slot, and release an unused slot afterwards."""
    if slot is None:
        yield lambda server_fd, addresses: worker.deferred.retain(row, os.dup(server_fd), addresses, client.number)
    elif isinstance(slot, Listener):
        yield partial(deliver_established, worker, slot)
    else:
        with closing(slot):
            yield partial(_by_carrier, worker, client, row, slot)


def _select_instance(attempt: Attempt, row: Service) -> None:
    """Record the chosen instance in the attempt, for the TCP transport."""
    listener = attempt.worker.listeners.get(row.cookie)
    attempt.row = row
    attempt.dual = row.dual
    attempt.server_program = row.program
    attempt.window = listener.options.get(RECEIVE_BUFFER) if listener else read_window(row.cookie)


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


def _by_carrier(
    worker: Worker,
    client: TrappedProgram,
    row: Service,
    carrier: _socket.socket,
    server_fd: int,
    addresses: ConnectionAddresses,
) -> None:
    """Send the server's socket over a carrier, which already has a place in the listener's queue."""
    try:
        answers.send_carrier(carrier, server_fd, addresses)
    except OSError:  # the listener has just closed
        full_queue.put(worker, row, server_fd, addresses, client)


def _try_remote(attempt: Attempt, rows: Sequence[Service], addresses: ConnectionAddresses) -> int:
    """Try these instances over the host's TCP, including any on this host. Return 0, or the last one's errno."""
    try:
        remote.connect_remote(attempt, rows, addresses)
    except Failure as failure:
        return failure.errno
    return 0
