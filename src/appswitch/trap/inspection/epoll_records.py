"""Remembers the registrations that a program makes under `--trap-epoll`, so that a connect need not list its epoll.

The worker sees each EPOLL_CTL_ADD and EPOLL_CTL_MOD before the kernel executes it, and never learns the result. So a
socket has a *record* only while a single ADD is all that has named it. If it is then in any epoll, it is there with
that call's number, events and data. After any further call it is *in doubt*, and its epolls are listed.

Whether the registration exists is left to the kernel. A move begins by deleting it, and lists the epolls if that fails.
That covers an ADD that has failed, EPOLL_CTL_DEL, and an epoll that has another number by now.

native/core/transports/epoll_records.c does the same.

The epoll is also listed for a socket that has `EPOLLONESHOT`.
"""

import fcntl
import os
import select
import struct
from collections.abc import Callable, Iterable
from typing import Final

from appswitch.linux.libc import closing_fd
from appswitch.linux.process import epoll, pidfd, procfs

#: Closed sockets are dropped when there are this many entries, and _ENTRIES_PER_SOCKET for each that was last open.
MIN_ENTRIES, _ENTRIES_PER_SOCKET = 4096, 4
#: A program with more open sockets than this gets no more records.
_MAX_SOCKETS = 1 << 17
#: The numbers of the epoll and of the socket, the events, and the data.
_RECORD = struct.Struct("=iiQQ")
_EPOLLWAKEUP = 1 << 29
#: The kernel changes a registration with one of these flags: when it fires, or if the caller lacks a capability.
_UNSTABLE_EVENTS = select.EPOLLONESHOT | _EPOLLWAKEUP
_SOCKET_LINK = "socket:["


class EpollRecords:
    """The records of one program. `processes` returns its processes."""

    __slots__ = ("_processes", "by_inode", "is_enabled", "limit")

    def __init__(self, processes: Callable[[], Iterable[int]], *, is_enabled: bool) -> None:
        self._processes = processes
        self.is_enabled = is_enabled
        #: Each socket's record, or None if it is in doubt. A socket that no call has named has no entry.
        self.by_inode: Final[dict[int, bytes | None]] = {}
        #: The number of entries at which `renew` is due.
        self.limit = MIN_ENTRIES

    def forget(self) -> None:
        """Note that calls were missed, such as an earlier worker's. All sockets that exist by now are in doubt."""
        self.by_inode.clear()
        self.limit = 0

    def renew(self, tid: int) -> None:
        """Drop the entries of closed sockets, and put the open ones that have none in doubt. `tid` is a caller."""
        links = (link for pid in {tid, *self._processes()} for link in procfs.links(pid).values())
        entries = {inode: self.by_inode.get(inode) for inode in map(_socket_inode, links) if inode}
        self.by_inode.clear()
        self.is_enabled = len(entries) <= _MAX_SOCKETS
        if self.is_enabled:
            self.by_inode.update(entries)
            self.limit = MIN_ENTRIES + _ENTRIES_PER_SOCKET * len(entries)

    def on_control(self, tid: int, epoll_number: int, number: int, added: tuple[int, int] | None) -> None:
        """Note a thread's epoll_ctl(). `added` has the events and the data of an ADD. Raises OSError."""
        if len(self.by_inode) >= self.limit:
            self.renew(tid)
        try:
            inode = _socket_inode(os.readlink(f"/proc/{tid}/fd/{number}"))
        except FileNotFoundError:  # the call fails with EBADF
            return
        if not inode or not self.is_enabled:
            return
        if added is None or added[0] & _UNSTABLE_EVENTS or inode in self.by_inode:
            self.by_inode[inode] = None
        else:
            self.by_inode[inode] = _RECORD.pack(epoll_number, number, *added)

    def on_replaced(self, tid: int, old: int, new: int) -> None:
        """Put our socket `new` in doubt if it may get registrations from our socket `old`."""
        if not self.by_inode or os.fstat(old).st_ino not in self.by_inode:
            return
        self.by_inode[os.fstat(new).st_ino] = None
        if len(self.by_inode) > self.limit:
            self.renew(tid)

    def move(self, tid: int, number: int, old: int, new: int) -> bool:
        """Move the recorded registration of `old` under `number` to `new`. Return False if a listing is needed."""
        record = self.by_inode.get(os.fstat(old).st_ino) if self.by_inode else None
        self.on_replaced(tid, old, new)
        if record is None:
            return False
        epoll_number, recorded_number, events, data = _RECORD.unpack(record)
        # Closing a copy of some other kinds of files can block.
        if recorded_number != number or not epoll.is_epoll(tid, epoll_number):
            return False
        if (copy := pidfd.copy_of(tid, epoll_number)) < 0:
            return False
        with closing_fd(copy):
            above = fcntl.fcntl(copy, fcntl.F_DUPFD_CLOEXEC, number + 1)  # the sockets need `number` itself
        with closing_fd(above):
            if not epoll.move_if_present(above, epoll.EpollItem(number, events, data), old, new):
                return False
        if self.is_enabled:
            self.by_inode[os.fstat(new).st_ino] = record  # a placeholder is replaced in turn
        return True


def _socket_inode(link: str) -> int:
    """Return the inode in a link of /proc/PID/fd, or 0 if that is not a socket's."""
    return int(link[len(_SOCKET_LINK) : -1]) if link.startswith(_SOCKET_LINK) else 0
