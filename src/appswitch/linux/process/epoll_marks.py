"""Marks another process's epoll, to recognise it later and to learn whether it still exists, without keeping it open.

All epolls share one inode, so they have no identity of their own. A *mark* is a read lock on a random byte of that
inode. It belongs to the open file (F_OFD_SETLK in fcntl(2)), so it follows dup(), fork() and SCM_RIGHTS, and ends with
the last close(). It has no effect on the epoll. Reading a file's own lock needs Linux 6.6.
"""

import fcntl
import os
import select
import struct
from typing import NamedTuple

from appswitch.linux.process import epoll, pidfd

_FLOCK = struct.Struct("hhqqi4x")  # type, whence, start, length, pid


class EpollMark(NamedTuple):
    """The locked byte, and whether the epoll had no mark before."""

    offset: int
    is_new: bool


def mark(process: int, number: int) -> EpollMark:
    """Return the mark of the epoll at `number` in the process with this pidfd, adding one if needed. Raises OSError."""
    copy = pidfd.copy_descriptor(process, number)
    try:
        if os.readlink(f"/proc/self/fd/{copy}") != epoll.EVENTPOLL:  # no other file may be locked
            raise FileNotFoundError
        kind, offset = _lock(copy, fcntl.F_OFD_GETLK, fcntl.F_UNLCK, 0, 0)
        if kind != fcntl.F_UNLCK:
            return EpollMark(offset, is_new=False)
        offset = int.from_bytes(os.urandom(7))
        _lock(copy, fcntl.F_OFD_SETLK, fcntl.F_RDLCK, offset, 1)
        return EpollMark(offset, is_new=True)
    finally:
        os.close(copy)


def destroyed(offsets: set[int]) -> set[int]:
    """Return those marks whose epolls no process has any more. Raises OSError."""
    with select.epoll() as ours:
        fd = ours.fileno()
        return {at for at in offsets if _lock(fd, fcntl.F_OFD_GETLK, fcntl.F_WRLCK, at, 1)[0] == fcntl.F_UNLCK}


def _lock(fd: int, command: int, kind: int, start: int, length: int) -> tuple[int, int]:
    """Set or query a lock, and return the type and start of the result."""
    kind, _, start, _, _ = _FLOCK.unpack(fcntl.fcntl(fd, command, _FLOCK.pack(kind, os.SEEK_SET, start, length, 0)))
    return kind, start
