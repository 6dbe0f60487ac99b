"""Keeps the list of a process's epolls complete without scanning its descriptors again.

The list is complete if each earlier epoll was found again or is destroyed, and if as many unmarked epolls were found as
the program has created since (linux/process/epoll_marks.py). The kernel assigns the lowest free number, so a new epoll
usually has the number of an earlier one, or one near that of the next socket.
"""

import os
from collections.abc import Iterable
from contextlib import suppress

from appswitch.linux.process import epoll, epoll_marks, pidfd

#: The numbers on each side of the socket's are examined in steps. More event loops use a wider range of numbers.
_STEP, _REACH_PER_EPOLL = 16, 6


class EpollCensus:
    """The marked epolls of one process."""

    __slots__ = ("_created", "marks")

    def __init__(self, tid: int, numbers: list[int], created: int | None) -> None:
        """Mark the epolls that a scan has found. `created` counts the program's epolls, or is None if in doubt."""
        found = _mark(tid, numbers)
        #: The mark of each epoll, by descriptor number.
        self.marks = {number: mark.offset for number, mark in found.items()}
        self._created = created if len(found) == len(numbers) else None

    def update(self, tid: int, number: int, ours: int, created: int) -> tuple[bool, set[int]]:
        """Look for new epolls around the socket `number`, of which `ours` is a copy.

        Return whether `marks` is now complete, and the numbers that destroyed epolls had. Once it is incomplete, it
        stays so.
        """
        found = {} if self._created is None else self._find(tid, number, ours, created - self._created)
        marks = {n: mark.offset for n, mark in found.items()}
        missing, destroyed = set(self.marks.values()) - set(marks.values()), set()
        with suppress(OSError):
            destroyed = epoll_marks.destroyed(missing)
        freed = {n for n, offset in self.marks.items() if offset in destroyed}
        is_complete = missing == destroyed and self._created == created - sum(mark.is_new for mark in found.values())
        if is_complete:
            self.marks, self._created = marks, created
        else:
            self.marks, self._created = {n: at for n, at in self.marks.items() if n not in freed}, None
        return is_complete, freed

    def _find(self, tid: int, number: int, ours: int, expected: int) -> dict[int, epoll_marks.EpollMark]:
        """Mark the epolls at the likely numbers, and search further out until `expected` new ones are found."""
        found: dict[int, epoll_marks.EpollMark] = {}
        for distance in range(0, _STEP + _REACH_PER_EPOLL * (len(self.marks) + 1), _STEP):
            low, high = number - distance, number + distance
            numbers = {*range(max(0, low - _STEP), low), *range(high, high + _STEP)}
            numbers = numbers - self.marks.keys() if distance else numbers | self.marks.keys()
            found |= _mark(tid, [n for n in numbers if epoll.registered(tid, n, number, ours) is not None])
            if sum(mark.is_new for mark in found.values()) >= expected:
                break
        return found


def _mark(tid: int, numbers: Iterable[int]) -> dict[int, epoll_marks.EpollMark]:
    """Return the marks of a thread's epolls by number. Omit those that cannot be marked."""
    found = {}
    with suppress(OSError):
        process = pidfd.open_thread(tid)
        try:
            for number in numbers:
                with suppress(OSError):
                    found[number] = epoll_marks.mark(process, number)
        finally:
            os.close(process)
    return found
