"""Lets a client's retransmission of a DNS query share the answer of the original, while that is still open.

Clients retransmit just when the relay is overloaded. A retransmission that passed the steps and waited in the queue
again would cost as much as a new query.
"""

from collections.abc import Hashable
from dataclasses import dataclass
from weakref import WeakValueDictionary

from appswitch.linux.events.timers import Callback
from appswitch.relay.dns.query import Deliver

#: Each copy of a query gets the answer. Further ones are handled as new queries, so that they count against the limits.
MAX_COPIES = 4


@dataclass(slots=True, weakref_slot=True)
class _OpenQuery:
    """A `Deliver` that answers all copies of a query. It has none left once it has been called."""

    deliver: Deliver
    copies: int = 1
    on_answered: tuple[Callback, ...] = ()

    def __call__(self, answer: bytes | None) -> None:
        copies = self.copies
        self.copies = 0
        for _ in range(copies):
            self.deliver(answer)
        for callback in self.on_answered:
            callback()


class Retransmissions:
    """An `origin` identifies a query by its bytes, its sender and its destination."""

    def __init__(self) -> None:
        #: The references are weak, because the queries of a program that has ended are dropped without an answer.
        self._open = WeakValueDictionary[Hashable, _OpenQuery]()

    def join(self, origin: Hashable) -> bool:
        """Return whether a query will be answered together with an open one. Otherwise call `add`, and resolve it."""
        original = self._open.get(origin)
        if original is None or not 0 < original.copies < MAX_COPIES:
            return False
        original.copies += 1
        return True

    def add(self, origin: Hashable, deliver: Deliver) -> Deliver:
        """Return the function that answers a new query and its retransmissions."""
        query = self._open[origin] = _OpenQuery(deliver)
        return query

    def when_answered(self, origin: Hashable, callback: Callback) -> None:
        """Call `callback` once a query has its answer, or now if it is not open."""
        if (query := self._open.get(origin)) is not None and query.copies:
            query.on_answered += (callback,)
        else:
            callback()
