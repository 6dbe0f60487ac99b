"""Offers a connection to a service's instances on this host, in order, until one takes it."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from appswitch.model.routing.results import Reach
from appswitch.model.service import Service
from appswitch.model.states import STALLED
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table.connections.ends import UNIX
from appswitch.trap.options import unix_is_wanted
from appswitch.trap.program import TrappedProgram
from appswitch.trap.worker import Worker

#: What connecting to the Unix socket of a closed listener raises.
CLOSED = (ConnectionRefusedError, FileNotFoundError)


class OfferResult[T](NamedTuple):
    #: The instance that took the connection, and what `hand_over` returned for it.
    taken: tuple[Service, T] | None
    #: The instances whose accept queues were full.
    full: list[Service]
    #: The instances that were not tried because the first of them is on another host.
    remote: Sequence[Service] = ()


def offer[T](
    worker: Worker,
    ordered: Sequence[Service],
    hand_over: Callable[[Service], T],
    refusals: tuple[type[OSError], ...] = (OSError,),
) -> OfferResult[T]:
    """Call `hand_over` for each instance until one succeeds, or one is on another host.

    It must raise BlockingIOError if the accept queue is full, and one of `refusals` if the listener is closed.
    """
    full: list[Service] = []
    for index, row in enumerate(ordered):
        if full and row.state == STALLED and full[0].state != STALLED:
            break  # waiting for a busy instance is better than queueing at one that has stopped accepting
        if row.remote:
            return OfferResult(None, full, ordered[index:])
        try:
            return OfferResult((row, hand_over(row)), full)
        except BlockingIOError:
            full.append(row)
        except refusals:
            worker.listeners.refused(row)
            worker.counters.add("passed_over")
    return OfferResult(None, full)


def replacement(
    worker: Worker, client: TrappedProgram, closed: Service, addresses: ConnectionAddresses
) -> Service | None:
    """Route a connect anew whose listener has closed before it was queued, as a retransmitted SYN would be.

    The client already has its socket, so only an instance of this host that takes the same kind of socket will do.
    """
    worker.listeners.refused(closed)
    reach = worker.decide(client, addresses.server, addresses.server_port)
    rows = worker.balancer.order(reach, client) if isinstance(reach, Reach) else ()
    others = (row for row in rows if not row.remote and row.instance != closed.instance)
    if addresses.kind == UNIX:
        others = (row for row in others if unix_is_wanted(client.options.transport, row.transport))
    return next((row for row in others if row.dual == closed.dual), None)
