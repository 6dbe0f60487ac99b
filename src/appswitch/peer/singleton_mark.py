"""Marks a server's socket whose client is a singleton on another host, so that the connection can be found later.

The parts of an application share one virtual IP, so a connection's addresses do not show which of them has made it. The
mark is a checksum of the part's label in the modification time of the socket's inode, which the kernel never changes.
It thus lasts as long as the socket, through any restart of the switch.

The kernel does not clear these times when it reuses a closed socket's memory for a new one. So the access time holds
the number of the marked inode, which the new socket does not share.
"""

import os
import zlib
from collections.abc import Collection
from contextlib import suppress

from appswitch.linux.sockets import foreign_sockets


def put(fd: int, label: str) -> None:
    """Mark a socket that this process's user owns."""
    with suppress(OSError):  # the connection works without it
        os.utime(fd, (os.fstat(fd).st_ino, _checksum(label)))


def find(inodes: Collection[int], labels: Collection[str]) -> set[int]:
    """Return those of the sockets with these inodes whose client has one of the labels. This blocks."""
    checksums = {_checksum(label) for label in labels}
    found = set()

    def check(inode: int, fd: int) -> None:
        status = os.fstat(fd)
        if status.st_mtime in checksums and status.st_atime == inode:
            found.add(inode)

    foreign_sockets.for_each(inodes, check)
    return found


def _checksum(label: str) -> int:
    return zlib.crc32(label.encode())
