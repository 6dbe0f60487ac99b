"""Moves a socket's epoll registrations with the epoll reader (linux/bpf/epoll_reader/), under root's switch.

The reader lists a socket's registrations, so no epoll is listed or searched, and a socket without any needs nothing
more. It names an epoll only by its identity. The descriptor that leads to it is remembered, and checked at each use.
Whenever the reader has no answer, the methods of `Epolls` take over.
"""

import fcntl
import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import islice

from appswitch.linux.bpf.epoll_reader.reader import EpollReader, Registration
from appswitch.linux.process import epoll, pidfd
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.inspection.epolls import Epolls, Reading, release_items
from appswitch.trap.slow_paths import SlowPaths
from appswitch.util.limits.bounded_dict import BoundedDict

_MAX_REMEMBERED = 4096
#: A new epoll is first looked for at this many numbers that others had, and this far on each side of the socket's.
_RECENT, _NEARBY = 4, 8


class EpollsByReader(Epolls):
    """The epolls of one program, whose sockets' registrations `reader` reports."""

    __slots__ = ("_numbers", "_reader")

    def __init__(
        self, group: Callable[[int], int], fdinfo: Callable[[int, int], int], slow_paths: SlowPaths, reader: EpollReader
    ) -> None:
        super().__init__(group, fdinfo, slow_paths)
        self._reader = reader
        self.may_probe = False  # the reader costs less
        #: The number at which each epoll was last found, by its identity. It also holds in a forked process.
        self._numbers = BoundedDict[int, int](_MAX_REMEMBERED, evict_all=True)

    def registrations(self, ours: int) -> Reading | None:
        reading = self._reader.read(ours) if self._round else None
        return None if reading is None else reading.registrations

    def movable(
        self, call: Call, number: int, ours: int, reading: Reading | None = None, *, may_skip: bool = False
    ) -> list[tuple[int, epoll.EpollItem]] | None:
        if (registrations := self.registrations(ours) if reading is None else reading) is None:
            return super().movable(call, number, ours, may_skip=may_skip)
        holders = {each.epoll for each in registrations if each.number == number}
        matches: list[tuple[int, epoll.EpollItem]] = []
        for each in (each for each in registrations if each.epoll in holders):
            item = epoll.EpollItem(each.number, each.events, each.data)
            if (copy := self.open(call, each.epoll, number, ours, item.number, may_skip)) >= 0:
                matches.append((copy, item))
            elif not may_skip:
                continue  # the epoll is not the program's, but for example one in which a worker tracks the socket
            if copy < 0 or not item.armed:
                release_items(matches)
                return None
        return matches

    def move(self, call: Call, number: int, old: int, new: int) -> None:
        if (registrations := self.registrations(old)) is None:
            super().move(call, number, old, new)
            return
        if not (moved := tuple(each for each in registrations if each.number == number)):
            return
        copies = list(self._open_all(call, moved, old))
        try:
            for copy, each in copies:
                with suppress(FileExistsError):  # another thread has registered the new socket already
                    epoll.put(copy, epoll.EpollItem(number, each.events, each.data), new)
            self.correct(call, number, old, new, moved)
            for copy, _ in copies:
                epoll.take(copy, number, old)
        finally:
            for copy, _ in copies:
                os.close(copy)

    def correct(self, call: Call, number: int, old: int, new: int, copied: Reading | None) -> None:
        if copied is None or (now := self.registrations(old)) is None:
            return
        before = {each.epoll: each for each in copied if each.number == number}
        after = {each.epoll: each for each in now if each.number == number}
        if before == after or (installed := self.registrations(new)) is None:
            return
        changed = [each for key, each in (before | after).items() if before.get(key) != after.get(key)]
        for copy, each in self._open_all(call, changed, old if after else new):
            # If these calls fail, or the copy has changed, the program has made a later change, which must stay.
            try:
                item = epoll.EpollItem(number, each.events, each.data)
                with suppress(FileExistsError, FileNotFoundError):
                    if each.epoll not in before:
                        epoll.put(copy, item, new)
                    elif before[each.epoll] not in installed:
                        continue
                    elif each.epoll not in after:
                        epoll.take(copy, number, new)
                    elif item.armed:
                        epoll.update(copy, item, new)
            finally:
                os.close(copy)

    def _open_all(
        self, call: Call, registrations: Iterable[Registration], ours: int
    ) -> Iterator[tuple[int, Registration]]:
        """Yield each registration whose epoll the program has, after a copy of that epoll."""
        for each in registrations:
            if (copy := self.open(call, each.epoll, each.number, ours, each.number)) >= 0:
                yield copy, each

    def open(self, call: Call, identity: int, number: int, ours: int, avoided: int, may_skip: bool = False) -> int:
        """Return a copy of the epoll that has the caller's socket `number`, or -1. Its own number is above `avoided`.

        `ours` is a copy of the socket, and `may_skip` is as in `containing`.
        """
        for tid, candidate in self._candidates(call, identity, number, ours, may_skip):
            if (copy := pidfd.copy_of(tid, candidate)) < 0:
                continue
            try:
                if (reading := self._reader.read(copy)) is not None and reading.identity == identity:
                    if tid == call.tid:
                        self._numbers.pop(identity, None)  # so that it becomes the most recent
                        self._numbers[identity] = candidate
                    return fcntl.fcntl(copy, fcntl.F_DUPFD_CLOEXEC, avoided + 1)
            finally:
                os.close(copy)
        return -1

    def _candidates(
        self, call: Call, identity: int, number: int, ours: int, may_skip: bool
    ) -> Iterator[tuple[int, int]]:
        """Yield (thread, number) of the descriptors that may be the epoll, from the cheapest guess to a search.

        The kernel assigns the lowest free number, so a new epoll usually has that of an earlier one, or one near the
        socket's.
        """
        known = [self._numbers[identity]] if identity in self._numbers else []
        recent = islice(reversed(self._numbers.values()), _RECENT)
        nearby = (number + sign * distance for distance in range(1, _NEARBY + 1) for sign in (-1, 1))
        for guess in dict.fromkeys([*known, *recent, *nearby]):
            if epoll.is_epoll(call.tid, guess):  # closing a copy of some other kinds of files can block
                yield call.tid, guess
        yield from self.containing(call, number, ours, may_skip=may_skip) or ()
