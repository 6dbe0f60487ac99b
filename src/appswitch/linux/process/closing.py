"""Closes a user's descriptors without waiting for their file system.

Each close(2) of a file on FUSE or NFS waits for its server, even that of a copy, and SIGKILL may not end the wait. A
process also closes its files when it exits, and so does each child that it forks. So a process that several users share
must lose such a descriptor at once, but cannot call close(2) itself.

The kernel removes a descriptor from the table before it waits. A *closer* is a child that shares the table (CLONE_FILES
in clone(2)), and makes the call in its parent's place. A thread would not do, because its process could not exit.

The caller must have only one thread.
"""

import ctypes
import errno
import gc
import os
import select
import signal
import socket
import stat
import struct
import threading
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from appswitch.linux import libc
from appswitch.linux.arch import NR
from appswitch.linux.process import forked

NAME = "appswitch-close"
#: What /proc shows for the descriptor of an io_uring.
RING_LINK = "anon_inode:[io_uring]"
#: How many closers may wait for copies of programs' files. The caller then closes further copies itself, and may stall.
MAX_WAITING_FOR_COPIES = 16
#: The account of those closers. Other accounts are the caller's choice, such as a user ID.
_COPIES = "copies"
_PR_SET_PDEATHSIG, _PR_SET_NAME = 1, 15
_F_GETFD, _F_GET_SEALS = 1, 1034
_WAKE_UP = signal.SIGUSR1
_POLL_INTERVAL_MS = 1
_AT_EMPTY_PATH, _AT_STATX_DONT_SYNC, _STATX_TYPE = 0x1000, 0x4000, 1
_STATX = struct.Struct("=28xH98x4I112x")  # struct statx: the mode, the device that it is, and the one that it is on

_getsockopt = libc.libc.getsockopt
_no_size = ctypes.byref(ctypes.c_int(0))
#: The account of each closer that has not been reaped, by its pid.
_closers: dict[int, object] = {}


def cached_status(fd: int) -> tuple[int, int, int]:
    """Return st_mode, st_rdev and st_dev. Unlike fstat(2), this asks no file server. Raises OSError."""
    buffer = ctypes.create_string_buffer(_STATX.size)
    libc.syscall(NR.statx, fd, b"", _AT_EMPTY_PATH | _AT_STATX_DONT_SYNC, _STATX_TYPE, buffer)
    mode, *numbers = _STATX.unpack(buffer.raw)
    return mode, os.makedev(*numbers[:2]), os.makedev(*numbers[2:])


def may_block(fd: int) -> bool:
    """Return whether a descriptor is a ring, or has a path and is not known to be in memory or on a local disk."""
    if _getsockopt(fd, socket.SOL_SOCKET, socket.SO_TYPE, None, _no_size) == 0 or ctypes.get_errno() != errno.ENOTSOCK:
        return False
    try:
        if not (link := os.readlink(f"/proc/self/fd/{fd}")).startswith("/"):  # such as a pipe or an epoll
            return link == RING_LINK  # its last close waits for a lock, which its user can hold
        mode, _, device = cached_status(fd)
    except OSError:  # FUSE refuses other users than its own, even root
        return True
    if stat.S_ISCHR(mode) or os.major(device):
        return False
    return bool(libc.libc.fcntl(fd, _F_GET_SEALS) < 0)  # only a file in memory has seals


def harmless_copy(copy: int) -> int:
    """Return the copy of a program's descriptor, or close it and return one of /dev/null if it `may_block`."""
    if not may_block(copy):
        return copy
    if waiting(_COPIES) < MAX_WAITING_FOR_COPIES:
        in_background([copy], _COPIES)
    else:
        os.close(copy)
    return os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)


def waiting(account: object) -> int:
    """Return how many closers of this account have not finished."""
    _reap()
    return sum(each == account for each in _closers.values())


def in_background(fds: Sequence[int], account: object) -> None:
    """Close descriptors, and return when their numbers are free. This waits only if no process can be started."""
    _reap()
    remaining = list(fds)
    with suppress(OSError):
        pid = _start_closer(fds, account) if fds else 0
        while remaining and pid in _closers:
            select.poll().poll(_POLL_INTERVAL_MS)  # a pidfd could get one of the numbers
            _reap()
            remaining = list(filter(_is_open, remaining))
    for fd in remaining:
        with suppress(OSError):  # it is closed nevertheless
            os.close(fd)


def _start_closer(fds: Sequence[int], account: object) -> int:
    """Return the pid of a new closer. Raises OSError."""
    parent, was_collecting = os.getpid(), gc.isenabled()
    gc.disable()  # in the closer, garbage would close our descriptors
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        if not (pid := libc.syscall(NR.clone, os.CLONE_FILES | signal.SIGCHLD, 0, 0, 0, 0)):
            forked.run_and_exit(NAME, partial(_close_all, fds, parent))
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        if was_collecting:
            gc.enable()
    _closers[pid] = account
    return pid


def _close_all(fds: Sequence[int], parent: int) -> None:
    """Close each descriptor in a thread. If the parent exits first, close all of its descriptors."""
    libc.call("prctl", _PR_SET_NAME, NAME.encode() + b"\0", 0, 0, 0)
    libc.call("prctl", _PR_SET_PDEATHSIG, _WAKE_UP, 0, 0, 0)
    remaining = set(fds)

    def close(fd: int) -> None:
        with suppress(OSError):
            os.close(fd)
        remaining.remove(fd)
        os.kill(os.getpid(), _WAKE_UP)

    for fd in fds:
        threading.Thread(target=close, args=(fd,)).start()
    while remaining and os.getppid() == parent:
        signal.sigwait([_WAKE_UP])
    if remaining:  # the waiting threads keep the table, and with it the parent's ports and locks
        libc.syscall(NR.close_range, 0, 0xFFFFFFFF, 0)


def _is_open(fd: int) -> bool:
    return bool(libc.libc.fcntl(fd, _F_GETFD) >= 0)


def _reap() -> None:
    for pid in list(_closers):
        with suppress(ChildProcessError):  # it is a child of the process that has forked this one
            if not os.waitpid(pid, os.WNOHANG)[0]:
                continue
        del _closers[pid]
