"""Finds out from /proc whether a program's processes still have a socket, because close() is not trapped."""

import os
from collections.abc import Iterator
from typing import NamedTuple

from appswitch.linux.process import namespace_processes, pidfd, procfs

_PREFIX = "socket:["
#: The number of copies of its listeners that a process can get, so that tools such as `lsof` find them.
MAX_COPIES = 32
#: The descriptor number that those copies stay below.
_COPY_LIMIT = 1024
#: So many numbers below a process's limit stay free. Servers such as memcached recognize their limit by getting those.
_SPARED_NUMBERS = 8


class Descriptor(NamedTuple):
    """A descriptor of another process."""

    pid: int
    number: int

    def has(self, inode: int) -> bool:
        """Return whether it is the socket with this inode."""
        try:
            return os.readlink(f"/proc/{self.pid}/fd/{self.number}") == f"{_PREFIX}{inode}]"
        except PermissionError:  # the process is not dumpable, but pidfd_getfd(2) may still work
            if (copy := pidfd.copy_of(*self)) < 0:
                return False
            try:
                return os.fstat(copy).st_ino == inode
            finally:
                os.close(copy)
        except OSError:
            return False


def copy_numbers(limit: int) -> range:
    """Return the descriptor numbers that copies of listeners can have in a process that may open `limit` files."""
    end = min(limit, _COPY_LIMIT) - _SPARED_NUMBERS
    return range(end - MAX_COPIES, end)


def sockets_in(namespace: int) -> Iterator[tuple[int, Descriptor]]:
    """Yield the inode and descriptor of each socket of a network namespace's processes, oldest process first.

    The copies of listeners are left out, because the programs do not know of them.
    """
    seen: set[int] = set()
    for _ in range(2):  # a daemon may fork and exit during the first pass
        for pid in [pid for pid in namespace_processes.of(namespace) if pid not in seen]:
            seen.add(pid)
            numbers = copy_numbers(procfs.open_files_limit(pid))
            ours = range(numbers.start, numbers.stop + _SPARED_NUMBERS)
            try:
                sockets = procfs.sockets(pid)
            except OSError:  # it has exited
                continue
            for number, inode in sockets.items():
                if number not in ours:
                    yield inode, Descriptor(pid, number)


def find_in_family(tid: int, number: int, inode: int) -> Descriptor | None:
    """Look for a thread's socket only where one fork() puts it: at the same number in its parent and children."""
    relatives = (procfs.parent(tid), *procfs.children(tid))
    descriptors = (Descriptor(pid, number) for pid in relatives if pid is not None)
    return next((descriptor for descriptor in descriptors if descriptor.has(inode)), None)
