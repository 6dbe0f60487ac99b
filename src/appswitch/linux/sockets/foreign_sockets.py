"""Acts on the sockets of other processes. This takes no privilege beyond the right to trace them."""

import os
from collections.abc import Callable, Collection
from contextlib import suppress

from appswitch.linux import libc
from appswitch.linux.process import pidfd, procfs, program_processes


def for_each(inodes: Collection[int], action: Callable[[int, int], object]) -> set[int]:
    """Call `action` with each of these inodes and a short-lived descriptor of its socket. This blocks.

    Returns the inodes that were not found, or for which `action` has raised OSError.
    """
    remaining = set(inodes)
    for pid in procfs.processes() if remaining else ():
        with suppress(OSError):  # the process has exited, or is another user's
            thread = process.thread if (process := program_processes.find(pid)) else pid
            for number, inode in procfs.sockets(thread).items():
                if inode in remaining and _apply(thread, number, inode, action):
                    remaining.remove(inode)
        if not remaining:
            break
    return remaining


def _apply(tid: int, number: int, inode: int, action: Callable[[int, int], object]) -> bool:
    """Act on a thread's descriptor `number` if it still is the socket `inode`, and return whether that succeeded."""
    if (fd := pidfd.copy_of(tid, number)) < 0:
        return False
    with libc.closing_fd(fd), suppress(OSError):
        if os.fstat(fd).st_ino == inode:
            action(inode, fd)
            return True
    return False
