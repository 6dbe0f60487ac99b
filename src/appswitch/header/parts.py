"""A datagram that is too long to go between hosts at once goes in two parts: to cut it, and to put it together.

Each part is a datagram of its own (`datagram`): all its fields are the whole one's, but FIRST or REST stands in its
kind, it has a part of the payload, and a counter of its own; the rest's is the first's and one.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from appswitch.header.connection import tags_text
from appswitch.header.datagram import FIRST, LARGEST, REST, SIZE, Datagram, party_field
from appswitch.header.party import PARTY_MOST
from appswitch.linux.timers import Timers
from appswitch.model.identity import MAX_TAGS_SIZE

#: Parts that wait for the other one at a time, of all senders together, and for how many seconds.
MOST, WAIT = 64, 1.0
_SURELY = LARGEST - SIZE - MAX_TAGS_SIZE - 2 - PARTY_MOST


def goes_whole(whole: Datagram) -> bool:
    """Has it room in one datagram?"""
    length = len(whole.payload)
    return length <= _SURELY or length + len(tags_text(whole.tags)) + len(party_field(whole.party)) <= LARGEST - SIZE


def cut(whole: Datagram, counter: int) -> tuple[Datagram, Datagram]:
    """The two parts. `counter`: the rest's."""
    half = len(whole.payload) // 2
    return (
        whole._replace(kind=whole.kind | FIRST, payload=whole.payload[:half]),
        whole._replace(kind=whole.kind | REST, payload=whole.payload[half:], counter=counter),
    )


class Parts:
    """Those that have come alone. `lost` is called for each whose other one is not waited for any more."""

    def __init__(self, timers: Timers, lost: Callable[[], object]) -> None:
        self._timers, self._lost = timers, lost
        #: By sender and the counter of the first, oldest first; each with the id of its timeout.
        self._waiting: dict[tuple[bytes, int], tuple[int, Datagram]] = {}

    def join(self, part: Datagram) -> Datagram | None:
        """The whole, if this is the second of its parts to come.

        Two that do not fit each other are no parts of one datagram: both are lost.
        """
        key = part.sender, part.counter - bool(part.kind & REST)
        timer, other = self._waiting.pop(key, (0, None))
        if other is None:
            if len(self._waiting) >= MOST:
                self._drop(next(iter(self._waiting)))
            self._waiting[key] = self._timers.call_later(WAIT, partial(self._drop, key)), part
            return None
        self._timers.cancel(timer)
        first, rest = (part, other) if part.kind & FIRST else (other, part)
        whole = first._replace(kind=first.kind & ~FIRST, payload=first.payload + rest.payload)
        if rest._replace(kind=rest.kind & ~REST, counter=first.counter, payload=whole.payload) != whole:
            self._lost()
            return None
        return whole

    def _drop(self, key: tuple[bytes, int]) -> None:
        self._timers.cancel(self._waiting.pop(key)[0])
        self._lost()
