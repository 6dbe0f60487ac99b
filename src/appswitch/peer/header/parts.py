"""Splits a datagram that is too long for one packet between hosts into two parts, and reassembles them.

Each part is a complete datagram (datagram.py) with the original's fields, except that it has FIRST or REST in its kind,
half of the payload, and its own counter. The second part's counter is the first's plus one.
"""

from collections.abc import Callable
from functools import partial

from appswitch.linux.events.timers import Timers
from appswitch.peer.header.datagram import ANSWER, DATA, FIRST, MAX_SIZE, REST, Datagram

#: The maximum number of parts that wait for their other half, for all senders together, and their timeout in seconds.
#: Beyond that number, the oldest is dropped, and counted as `udp_incomplete`.
MAX_WAITING, TIMEOUT = 64, 1.0


def split(kind: int, header_size: int, payload: bytes, max_whole: int, max_part: int) -> list[tuple[int, bytes]]:
    """Return the parts in which to send a payload, each after the flag for its kind. A whole one has the flag 0.

    A packet of more than `max_whole` bytes risks IP fragments. Splitting helps only if each has at most `max_part`.
    """
    size = header_size + len(payload)
    half = len(payload) // 2
    if kind in (DATA, ANSWER) and (size > MAX_SIZE or (size > max_whole and size - half <= max_part)):
        return [(FIRST, payload[:half]), (REST, payload[half:])]
    return [(0, payload)]


class PartReassembler:
    """Holds parts until their other half arrives. `on_lost` is called for each datagram that is given up."""

    def __init__(self, timers: Timers, on_lost: Callable[[], object]) -> None:
        self._timers, self._on_lost = timers, on_lost
        #: Maps (sender, the first part's counter) to (timer id, part), oldest first.
        self._waiting: dict[tuple[bytes, int], tuple[int, Datagram]] = {}

    def join(self, part: Datagram) -> Datagram | None:
        """Add a part. Return the whole datagram if its other half is here. Halves that do not match are dropped."""
        key = part.sender, (part.counter - 1 if part.kind & REST else part.counter)
        timer, other = self._waiting.pop(key, (0, None))
        if other is None:
            if len(self._waiting) >= MAX_WAITING:
                self._drop(next(iter(self._waiting)))
            self._waiting[key] = self._timers.call_later(TIMEOUT, partial(self._drop, key)), part
            return None
        self._timers.cancel(timer)
        first, rest = (part, other) if part.kind & FIRST else (other, part)
        whole = first._replace(kind=first.kind & ~FIRST, payload=first.payload + rest.payload)
        if rest._replace(kind=rest.kind & ~REST, counter=first.counter, payload=whole.payload) != whole:
            self._on_lost()
            return None
        return whole

    def _drop(self, key: tuple[bytes, int]) -> None:
        self._timers.cancel(self._waiting.pop(key)[0])
        self._on_lost()
