"""Finds the epolls in which a program's socket is registered, and moves the registrations to a replacement socket.

This is the only reason why epoll_create() is trapped. After one, the process's descriptors are scanned for epolls, and
kcmp(2) then tells whether an epoll contains a given socket. An epoll is identified by (process, descriptor number).
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Callable

from appswitch.linux import epoll, pidfd, procfs
from appswitch.linux.seccomp import Call

#: The maximum number of cached processes, and of cached large epolls.
_KNOWN = 512
#: If a process has more epolls than the first limit, its socket is not searched for, and TCP is used, which needs no
#: move. The second limit applies to a search across processes.
EPOLLS_SEARCHED, _SEARCHED_ONCE, _ANY_NUMBER = 16, 256, 1 << 30
#: An epoll counts as large if its fdinfo exceeds this many bytes (about 200 registrations). Reading it costs 2 µs per
#: item, and blocks the program's threads. So a large epoll is skipped for the second number of connects.
EPOLL_LARGE, _LARGE_SPARED = 16_000, 256


class Epolls:
    """The epolls of one program. `group` returns the process of a thread."""

    __slots__ = ("_copies", "_group", "_known", "_large", "_round")

    def __init__(self, group: Callable[[int], int]) -> None:
        self._group = group
        self._round = 0
        #: For each process: the value of `_round` at its last scan, and the epolls that were found.
        self._known: dict[int, tuple[int, list[tuple[int, int]]]] = {}
        self._large: dict[tuple[int, int], int] = {}
        self._copies: list[int] = []

    @property
    def any(self) -> bool:
        """Whether the program has created an epoll."""
        return self._round > 0

    def made(self) -> None:
        """Note that the program is creating an epoll, so that its processes are scanned again."""
        self._round += 1

    def forget(self, process: int) -> None:
        """Drop the cache entry of a process that has exited, because its pid may be reused."""
        self._known.pop(process, None)

    def close(self) -> None:
        for fd in self._copies:
            os.close(fd)
        self._copies.clear()

    def holding(self, call: Call, number: int, ours: int, most: int = _ANY_NUMBER) -> list[tuple[int, int]] | None:
        """Return (thread, number) for each epoll in which the caller's socket is registered under `number`.

        Returns None if there are more than `limit` epolls to search.
        """
        if not self._round:
            return []
        group = self._group(call.tid)
        seen, places = self._known.get(group, (0, []))
        known, fresh = places, seen != self._round
        if fresh:
            if len(self._known) > _KNOWN:
                self._known.clear()
            places = [(group, n) for n in procfs.descriptors_of_kind(call.tid, epoll.EVENTPOLL)]
            self._known[group] = (self._round, places)
        if len(places) > most:
            return None
        if not fresh or set(known) <= set(places):
            found, gone = self._ask(call, places, number, ours)
            if fresh or not gone:
                return found
        # One of this process's epolls was closed or renumbered. Another process may have it through fork() or
        # SCM_RIGHTS.
        namespace = procfs.network_namespace(call.tid)
        others = [pid for pid in procfs.processes() if pid != group and procfs.network_namespace(pid) == namespace]
        places = [(pid, n) for pid in (group, *others) for n in procfs.descriptors_of_kind(pid, epoll.EVENTPOLL)]
        if len(places) > _SEARCHED_ONCE:
            return None
        found, _ = self._ask(call, places, number, ours)
        self._known[group] = (self._round, [place for place in places if place[0] == group or place in found])
        return found

    def _ask(
        self, call: Call, places: list[tuple[int, int]], number: int, ours: int
    ) -> tuple[list[tuple[int, int]], bool]:
        """Return the epolls that contain the socket, and whether any candidate was no longer an epoll."""
        group, gone, found = self._group(call.tid), False, []
        for pid, n in places:
            tid = call.tid if pid == group else pid  # the main thread may have exited
            registered = epoll.registered(tid, n, number, ours)
            gone = gone or registered is None
            if registered:
                found.append((tid, n))
        return found, gone

    def movable(self, call: Call, number: int, ours: int) -> list[tuple[int, epoll.Item]] | None:
        """Return each registration of the caller's socket, as (a copy of the epoll's descriptor, the item).

        Returns None if the socket may have a registration that cannot be moved: a fired EPOLLONESHOT, or one in a large
        epoll or among too many epolls. The caller owns the copies.
        """
        places = self.holding(call, number, ours, EPOLLS_SEARCHED)
        if not places:
            return None if places is None else []
        found: list[tuple[int, epoll.Item]] = []
        inode = os.fstat(ours).st_ino
        for place in places:
            items = self._items(place, inode)
            if items is None or not all(item.armed for item in items) or (copy := pidfd.copy_of(*place)) < 0:
                release_items(found)
                return None
            # A copy must not have the item's own number, which the move needs.
            found += [(fcntl.fcntl(copy, fcntl.F_DUPFD_CLOEXEC, item.number + 1), item) for item in items]
            os.close(copy)
        return found

    def _items(self, place: tuple[int, int], inode: int) -> list[epoll.Item] | None:
        """Return the socket's items in an epoll, or None if that epoll was large when it was last read."""
        key = self._group(place[0]), place[1]
        if self.spares(key):
            return None
        items, length = epoll.items(*place, inode)
        if length > EPOLL_LARGE:
            if len(self._large) > _KNOWN:
                self._large.clear()
            self._large[key] = _LARGE_SPARED
        return items

    def spares(self, place: tuple[int, int]) -> bool:
        """Return whether to skip this epoll because it is large, and count the skip."""
        left = self._large.get(place, 0)
        if left:
            self._large[place] = left - 1
        return left > 0

    def registrations(self, call: Call, number: int, ours: int) -> list[tuple[int, int, int]]:
        """Return (a copy of the epoll's descriptor, events, data) for each registration of the caller's socket.

        This object owns the copies, and closes them at the next call.
        """
        self.close()
        if not self._round:
            return []
        found = []
        for place in self.holding(call, number, ours) or ():
            item = epoll.registration(*place, number)
            if item is not None and (copy := pidfd.copy_of(*place)) >= 0:
                if copy == number:  # the move needs this number
                    copy = os.dup(copy)
                    os.close(number)
                self._copies.append(copy)
                found.append((copy, *item))
        return found

    def move(self, call: Call, number: int, old: int, new: int) -> None:
        """Replace `old` by `new` under this number in the caller's epolls. Both are our own descriptors."""
        if self._round:
            for place, events, data in self.registrations(call, number, old):
                epoll.move(place, number, old, new, events, data)


def release_items(found: list[tuple[int, epoll.Item]]) -> None:
    """Close the epoll copies that `movable` returned."""
    for copy, _ in found:
        os.close(copy)
    found.clear()
