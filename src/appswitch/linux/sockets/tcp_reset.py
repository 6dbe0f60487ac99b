"""Resets TCP connections that other processes hold. This takes no privilege beyond the right to trace them."""

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import suppress

from appswitch.linux import libc
from appswitch.linux.process import pidfd, procfs, program_processes

_AF_UNSPEC_ADDRESS = bytes(16)  # connecting a TCP socket to it resets its connection


def reset_all(inodes: Collection[int]) -> set[int]:
    """Reset the sockets with these inodes, and return those that were not found. This blocks while it searches."""
    remaining = set(inodes)
    for pid in procfs.processes() if remaining else ():
        with suppress(OSError):  # the process has exited, or is another user's
            thread = process.thread if (process := program_processes.find(pid)) else pid
            for number, inode in procfs.sockets(thread).items():
                if inode in remaining and _reset(thread, number, inode):
                    remaining.remove(inode)
        if not remaining:
            break
    return remaining


def _reset(tid: int, number: int, inode: int) -> bool:
    """Reset a thread's descriptor `number` if it still is the socket `inode`, and return whether it was."""
    if (fd := pidfd.copy_of(tid, number)) < 0:
        return False
    with libc.closing_fd(fd):
        is_same_socket = os.fstat(fd).st_ino == inode
        return is_same_socket and libc.call("connect", fd, _AF_UNSPEC_ADDRESS, len(_AF_UNSPEC_ADDRESS)) == 0
