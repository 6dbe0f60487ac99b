"""Resets TCP connections that other processes hold. This takes no privilege beyond the right to trace them."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable
from contextlib import suppress

from appswitch.linux import libc, pidfd, procfs, program_processes

_AF_UNSPEC_ADDRESS = bytes(16)  # connecting a TCP socket to it resets its connection


def reset_all(inodes: Collection[int]) -> set[int]:
    """Reset the sockets with these inodes, and return those that were not found. This blocks while it searches."""
    remaining = set(inodes)
    for pid in procfs.processes() if remaining else ():
        with suppress(OSError):  # the process has exited
            thread = process.thread if (process := program_processes.find(pid)) else pid
            for number in _candidates(thread, remaining):
                _reset(thread, number, remaining)
        if not remaining:
            break
    return remaining


def _candidates(tid: int, inodes: Collection[int]) -> Iterable[int]:
    """Return the descriptor numbers at which a thread may have one of the sockets."""
    try:
        return [number for number, inode in procfs.sockets(tid).items() if inode in inodes]
    except PermissionError:
        # The directory of a process that is not dumpable belongs to root, but pidfd_getfd(2) still works.
        if os.geteuid() not in program_processes.status_numbers(tid, b"Uid:"):
            return ()
        return range(sum(program_processes.status_numbers(tid, b"FDSize:")))


def _reset(tid: int, number: int, remaining: set[int]) -> None:
    """Reset a thread's descriptor if it is one of the `remaining` sockets, and remove it from those."""
    if (fd := pidfd.copy_of(tid, number)) < 0:
        return
    try:
        with suppress(OSError):  # it is another kind of file with the same inode number
            if (inode := os.fstat(fd).st_ino) in remaining:
                libc.call("connect", fd, _AF_UNSPEC_ADDRESS, len(_AF_UNSPEC_ADDRESS))
                remaining.remove(inode)
    finally:
        os.close(fd)
