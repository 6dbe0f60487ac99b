"""Offers a connection to a service's instances on this host, in order, until one takes it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Generic, NamedTuple, TypeVar

from appswitch.model.service import Service
from appswitch.model.states import STALLED
from appswitch.trap.worker import Worker

T = TypeVar("T")


class OfferResult(NamedTuple, Generic[T]):
    #: The instance that took the connection, and what `hand_over` returned for it.
    taken: tuple[Service, T] | None
    #: The instances whose accept queues were full.
    full: list[Service]
    #: The instances that were not tried because the first of them is on another host.
    remote: Sequence[Service] = ()


def offer(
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
