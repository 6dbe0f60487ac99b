"""Replay protection: a sliding window of each sender's counters (RFC 4303, 3.4.3; a ring of words as in RFC 6479).

The windows can live in shared memory that a successor process takes over. If the previous process died during an
update, the worst result is that a fresh counter is rejected as a replay.

A connect that the kernel holds back may be overtaken by any number of later ones. So the windows of a TCP port also
keep their *gaps*: the unused counters that have left a window. Only the process that moved the window knows them.
"""

import struct

from appswitch.util.limits.bounded_dict import BoundedDict

#: How far a counter may lag behind the highest, unless gaps are kept. An earlier datagram is refused (`udp_replayed`).
#: An earlier connection is remembered as a gap.
SIZE = 8192
#: The maximum number of senders for one listener. A sender is one run of a worker process on another host. Beyond it,
#: replay protection starts afresh, and refuses headers that are on their way (`header_stale`, `udp_stale`).
MAX_SENDERS = 4096
#: The maximum number of words, of 64 counters each, whose gaps are kept for one listener. The oldest is forgotten. Its
#: connections are refused if they still arrive (`header_replayed`).
MAX_GAPS = 4096

_WORDS = SIZE // 64 + 1  # one extra, because the window may start in the middle of a word
_ALL_USED = (1 << 64) - 1
_WINDOW_BYTES = 8 * (1 + _WORDS)
_COUNT, _SENDER_SIZE = struct.Struct("=Q"), 8
#: The bytes of memory for the windows of all senders. They must initially be zero.
MEMORY_SIZE = _COUNT.size + MAX_SENDERS * (_SENDER_SIZE + _WINDOW_BYTES)

#: The words that have left their windows with unused counters, by the window's `id` and the word's number.
_Gaps = BoundedDict[tuple[int, int], int]


class Window:
    """One sender's window: the highest counter, followed by one bit for each recent counter."""

    __slots__ = ("_gaps", "_words")

    def __init__(self, memory: memoryview | None = None, gaps: _Gaps | None = None) -> None:
        self._gaps = gaps
        self._words = memoryview(bytearray(_WINDOW_BYTES) if memory is None else memory).cast("Q")

    @property
    def highest(self) -> int:
        return self._words[0]

    def add(self, counter: int) -> bool:
        """Record a counter (1 to 2^64 - 1). Return False if it was seen before, or is too old to check."""
        words = self._words
        highest = words[0]
        word, bit = counter >> 6, 1 << (counter & 63)
        index = 1 + word % _WORDS
        if counter > highest:
            words[0] = counter
            if word != highest >> 6:
                self._keep_gaps(highest >> 6, word)
                for skipped in range(max(highest >> 6, word - _WORDS) + 1, word + 1):
                    words[1 + skipped % _WORDS] = 0
        elif counter < 1 or (highest - counter >= SIZE and self._gaps is None):
            return False
        elif word <= (highest >> 6) - _WORDS:
            return self._fill_gap(word, bit)
        elif words[index] & bit:
            return False
        words[index] |= bit
        return True

    def _keep_gaps(self, old_top: int, new_top: int) -> None:
        """Save the incomplete words that leave the ring when its highest word changes."""
        if self._gaps is None:
            return
        end = new_top - _WORDS + 1
        for word in range(max(0, old_top - _WORDS + 1, end - MAX_GAPS), end):
            used = self._words[1 + word % _WORDS] if word <= old_top else 0
            if used != _ALL_USED:
                self._gaps[id(self), word] = used

    def _fill_gap(self, word: int, bit: int) -> bool:
        """Record a counter that has left the ring. Return False unless it is known to be unused."""
        key = id(self), word
        if self._gaps is None or self._gaps.get(key, _ALL_USED) & bit:
            return False
        self._gaps[key] |= bit
        if self._gaps[key] == _ALL_USED:
            del self._gaps[key]
        return True


class Windows:
    """The windows of all senders to one listener, since that chose its epoch (the random id that headers must name).

    No sender is ever forgotten, because its headers could then be replayed. When `full`, the listener needs a new
    epoch, which makes all earlier headers stale, and new windows.
    """

    keeps_gaps = False

    def __init__(self, memory: memoryview | None = None) -> None:
        """`memory` has MEMORY_SIZE bytes, possibly from a previous process. It requires sender ids of 8 bytes."""
        self._memory = memory
        self._gaps = _Gaps(MAX_GAPS) if self.keeps_gaps else None
        self._by_sender: dict[bytes, Window] = {}
        if memory is not None:
            for number in range(min(_COUNT.unpack_from(memory)[0], MAX_SENDERS)):
                sender, window = self._slot(memory, number)
                self._by_sender[bytes(sender)] = Window(window, self._gaps)

    @property
    def full(self) -> bool:
        return len(self._by_sender) >= MAX_SENDERS

    def add(self, sender: bytes, counter: int) -> bool:
        """Like `Window.add`, but also return False for a new sender if the windows are full."""
        if (window := self._by_sender.get(sender)) is None:
            if self.full:
                return False
            window = self._by_sender[sender] = self._new_window(sender)
        return window.add(counter)

    def highest(self, sender: bytes) -> int:
        """Return the highest counter of a sender that has been added before."""
        return self._by_sender[sender].highest

    def _new_window(self, sender: bytes) -> Window:
        if self._memory is None:
            return Window(gaps=self._gaps)
        id_memory, window = self._slot(self._memory, len(self._by_sender))
        id_memory[:] = sender
        _COUNT.pack_into(self._memory, 0, len(self._by_sender) + 1)
        return Window(window, self._gaps)

    @staticmethod
    def _slot(memory: memoryview, number: int) -> tuple[memoryview, memoryview]:
        """Return the memory of a sender's id, and of its window."""
        start = _COUNT.size + number * (_SENDER_SIZE + _WINDOW_BYTES)
        slot = memory[start : start + _SENDER_SIZE + _WINDOW_BYTES]
        return slot[:_SENDER_SIZE], slot[_SENDER_SIZE:]
