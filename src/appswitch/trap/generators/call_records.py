"""Records one program's received calls in a memfd that outlives the worker, so that the next one can answer them.

The kernel delivers a call only once, and nothing but an answer or SIGKILL ends one that was received. So the kernel
itself writes each call into the first record, and a call that must wait is copied to the record of its thread. No
record is ever cleared, because the kernel knows which calls are unanswered. native/core/seccomp/ writes them too.
"""

import mmap
import os

from appswitch.linux.syscalls import seccomp
from appswitch.linux.syscalls.seccomp import Call

#: A record has these 64-bit words: a struct seccomp_notif, which begins with the call's id, and the mark `_WOKEN`.
_WORDS = 11
_WOKEN = 10
_EMPTY = bytes(8 * _WORDS)


def new_file() -> int:
    """Return an empty file for a program's records. Raises OSError."""
    return os.memfd_create("appswitch-calls")


class CallRecords:
    """Owns the file `fd`. The calls are those of the seccomp listener `listener`."""

    __slots__ = ("_fd", "_free", "_listener", "_map", "positions", "words")

    def __init__(self, fd: int, listener: int) -> None:
        self._fd = fd
        self._listener = listener
        #: The index in `words` of each thread's record.
        self.positions: dict[int, int] = {}
        self._free: list[int] = []
        self._resize(max(os.fstat(fd).st_size, mmap.PAGESIZE))
        for position in self._all_positions():
            if self._is_open(position):
                self.positions[self._call_at(position).tid] = position
            else:
                self._free.append(position)

    def left_over(self) -> list[Call]:
        """Return the calls that earlier workers have not answered, oldest first. Call this before `receive`."""
        if self._is_open(0):
            self.keep(self._call_at(0))
        return sorted(map(self._call_at, self.positions.values()))

    def receive(self) -> Call | None:
        self._map[: len(_EMPTY)] = _EMPTY
        return seccomp.receive(self._listener, self._map)

    def keep(self, call: Call) -> None:
        """Record a call that is going to wait."""
        position = self.position_of(call.tid)
        if self.words[0] == call.id:
            self.words[position : position + _WORDS] = self.words[:_WORDS]
        elif self.words[position] != call.id:
            seccomp.NOTIFICATION.pack_into(self._map, 8 * position, *call)
            self.words[position + _WOKEN] = True

    def mark_woken(self, call: Call) -> None:
        """Record that the thread is woken to install a descriptor. No signal wakes it again during this call."""
        for position in (0, self.positions.get(call.tid, 0)):
            if self.words[position] == call.id:
                self.words[position + _WOKEN] = True

    def was_woken(self, call: Call) -> bool:
        return bool(self.words[self.positions.get(call.tid, 0) + _WOKEN])

    def position_of(self, tid: int) -> int:
        """Return the position of a thread's record. Raises OSError if it has none, and the file cannot grow."""
        if tid not in self.positions:
            if not self._free:
                self._make_room()
            self.positions[tid] = self._free.pop()
        return self.positions[tid]

    def close(self) -> None:
        os.close(self._fd)

    def _make_room(self) -> None:
        """Reuse the records of answered calls, because threads exit unnoticed. Grow if that frees too few."""
        for tid in [tid for tid, position in self.positions.items() if not self._is_open(position)]:
            self._free.append(self.positions.pop(tid))
        if len(self._free) < len(self.positions):
            count = len(self._all_positions())
            self._resize(2 * len(self._map))
            self._free += self._all_positions()[count:]

    def _resize(self, size: int) -> None:
        os.ftruncate(self._fd, size)
        self._map: mmap.mmap = mmap.mmap(self._fd, size, trackfd=False)
        self.words = memoryview(self._map).cast("Q")

    def _all_positions(self) -> range:
        return range(_WORDS, len(self.words) - _WORDS + 1, _WORDS)

    def _is_open(self, position: int) -> bool:
        return bool(call_id := self.words[position]) and seccomp.valid(self._listener, call_id)

    def _call_at(self, position: int) -> Call:
        return Call._make(seccomp.NOTIFICATION.unpack_from(self._map, 8 * position))
