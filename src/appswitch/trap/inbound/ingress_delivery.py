"""Hands a connection that was accepted at a port of the host to one of a service's listeners, in any worker.

A `row` describes a listener.
"""

import _socket
import os
from collections.abc import Callable, Sequence

from appswitch.model.address import unpack
from appswitch.model.service import Service
from appswitch.model.telemetry.flow import to_instance
from appswitch.peer import handoff
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.trap.answering import answers
from appswitch.trap.calls import accept
from appswitch.trap.transports.local_failover import offer
from appswitch.trap.worker import Worker


def deliver(
    worker: Worker,
    sock: _socket.socket,
    client: bytes,
    ordered: Sequence[Service],
    addresses_for: Callable[[Service], ConnectionAddresses],
    reason: str | None = None,
) -> list[Service] | None:
    """Offer the socket to the instances in order. If one takes it, close it here and return None.

    Otherwise return the instances whose queues are full. The others have closed their listeners. `reason` tells the
    flow why this service was chosen.
    """
    taken, full, _ = offer(worker, ordered, lambda row: deliver_to(worker, row, sock, addresses_for(row)))
    if taken is None:
        return full
    worker.counters.add("exposed")
    worker.flows.add(to_instance(unpack(client), taken[0], "ingress")._replace(rule=reason))
    sock.close()
    return None


def deliver_to(worker: Worker, row: Service, sock: _socket.socket, addresses: ConnectionAddresses) -> None:
    """Deliver to one instance. Raises BlockingIOError if its queue is full, and another OSError if it is closed."""
    if row.uid != os.geteuid():
        os.fchown(sock.fileno(), row.uid, -1)  # for `ss`, and for routing rules by user
    listener = worker.listeners.get(row.cookie)
    if listener is not None:
        accept.deliver(worker, listener, sock.fileno(), addresses)
    elif not accept.defer(worker, row, sock.fileno(), addresses):
        # This is another worker's listener, so the socket is passed over a Unix connection to it.
        answers.send_carrier(handoff.open_carrier(row.listener), sock.fileno(), addresses)
