"""The queue of gossip broadcasts. Each is sent a limited number of times, least sent and largest first (SWIM 4.1)."""

import bisect
import math
from dataclasses import dataclass

#: (transmissions, -size, -sequence number): in ascending order, the least sent come first, then the largest and newest.
_SortKey = tuple[int, int, int]


def transmit_limit(multiplier: int, members: int) -> int:
    """Return how many times each broadcast is sent in a cluster of this size."""
    return multiplier * math.ceil(math.log10(members + 1))


@dataclass(slots=True)
class _Broadcast:
    message: bytes
    about: str | None
    key: _SortKey


class Broadcasts:
    """The queue. A broadcast with a subject (`about`) replaces an older one with the same subject."""

    def __init__(self, max_messages: int, max_bytes: int) -> None:
        self._max_messages = max_messages
        self._max_bytes = max_bytes
        self._by_number: dict[int, _Broadcast] = {}
        self._number_by_subject: dict[str, int] = {}
        self._order: list[_SortKey] = []
        self._number = 0
        self.octets = 0  # the total size of the queued messages

    def __len__(self) -> int:
        return len(self._by_number)

    def has(self, about: str) -> bool:
        return about in self._number_by_subject

    def add(self, message: bytes, about: str | None = None) -> int:
        """Queue a message. Return the number of messages that were dropped because the queue is full."""
        if about is not None:
            self.forget(about)
        self._number += 1
        broadcast = _Broadcast(message, about, (0, -len(message), -self._number))
        self._by_number[self._number] = broadcast
        self.octets += len(message)
        bisect.insort(self._order, broadcast.key)
        if about is not None:
            self._number_by_subject[about] = self._number
        dropped = 0
        while len(self._by_number) > self._max_messages or self.octets > self._max_bytes:
            _, _, negated_number = self._order[-1]
            self._remove(-negated_number)
            dropped += 1
        return dropped

    def forget(self, about: str) -> None:
        if (number := self._number_by_subject.get(about)) is not None:
            self._remove(number)

    def clear(self) -> None:
        self._by_number.clear()
        self._number_by_subject.clear()
        self._order.clear()
        self.octets = 0

    @property
    def has_fresh(self) -> bool:
        """Whether a queued broadcast has never been sent."""
        if not self._order:
            return False
        fewest_transmissions, _, _ = self._order[0]
        return fewest_transmissions == 0

    def take(self, space: int, overhead: int, limit: int, max_messages: int, *, fresh: bool = False) -> list[bytes]:
        """Return messages that fit into `space` bytes, with `overhead` bytes each. With `fresh`, only unsent ones.

        Each counts as sent once more, and leaves the queue after `limit` transmissions.
        """
        taken: list[_Broadcast] = []
        tier = 0  # the number of transmissions of the messages that are being considered
        while len(taken) < max_messages:
            room = space - overhead
            # Find the largest message of this tier that fits, or else the first message of a later tier.
            index = bisect.bisect_left(self._order, (tier, -room, -self._number - 1))
            if room <= 0 or index == len(self._order):
                break
            transmissions, negated_size, negated_number = self._order[index]
            if fresh and transmissions > 0:
                break
            if transmissions > tier:
                tier = transmissions
                if -negated_size > room:
                    continue  # the largest of the next tier does not fit: look for one that does
            del self._order[index]
            taken.append(self._by_number[-negated_number])
            space = room + negated_size
        for broadcast in taken:
            transmissions, negated_size, negated_number = broadcast.key
            if transmissions + 1 >= limit:
                self._drop(-negated_number)
            else:
                broadcast.key = (transmissions + 1, negated_size, negated_number)
                bisect.insort(self._order, broadcast.key)
        return [broadcast.message for broadcast in taken]

    def _remove(self, number: int) -> None:
        del self._order[bisect.bisect_left(self._order, self._by_number[number].key)]
        self._drop(number)

    def _drop(self, number: int) -> None:
        """Delete a broadcast that is no longer in `_order`."""
        broadcast = self._by_number.pop(number)
        self.octets -= len(broadcast.message)
        if broadcast.about is not None:
            del self._number_by_subject[broadcast.about]
