"""Writes lines to a program's descriptor. A slow or missing reader never blocks: lines are dropped instead."""

from __future__ import annotations

import errno
import fcntl
import os
import socket
import stat
import struct
from collections.abc import Callable
from functools import partial

from appswitch.linux import libc
from appswitch.linux.isolation import untrusted

_NONBLOCKING = socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL
_RWF_NOWAIT = 8  # linux/fs.h; for pipes since Linux 6.4
_TIOCGDEV = 0x80045432  # returns the device number of the actual terminal

Write = Callable[[bytes], int]


class Sink:
    """Owns `fd`, which is a pipe, terminal, socket or file. Raises OSError if it cannot be written without blocking.

    `uid` is the user who has supplied it, open for writing. Where a writer's rights matter, that user's apply: a file
    counts them against quotas or, in /proc, checks them, and a socket reports them to its reader.
    """

    def __init__(self, fd: int, uid: int | None = None) -> None:
        self.lost = 0
        self._unwritten = b""
        # Root may reopen these, which often belong to another user, as after su(1).
        is_harmless = os.isatty(fd) or stat.S_ISFIFO(os.fstat(fd).st_mode)
        self._uid = os.geteuid() if uid is None or is_harmless else uid
        self._write, self.close = untrusted.call_as(self._uid, partial(_writer, fd))

    def write(self, line: str) -> None:
        notice = f"... {self.lost} lines lost\n" if self.lost else ""
        if self._send(f"{notice}{line}\n".encode(errors="backslashreplace")):
            self.lost = 0
        else:
            self.lost += 1

    def _send(self, data: bytes) -> bool:
        """Return False if none of `data` could be written. The rest of a partial write is sent first the next time."""
        whole = self._unwritten + data
        try:
            written = untrusted.call_as(self._uid, partial(self._write, whole))
        except OSError:
            return False  # it is full, or the reader has gone
        taken = written > len(self._unwritten) or not self._unwritten
        self._unwritten = whole[written:] if taken else self._unwritten[written:]
        return taken


def check(fd: int, uid: int) -> int:
    """Return the descriptor if a process of user `uid` can use it as a sink. Raises OSError otherwise."""
    if uid != 0 and stat.S_ISCHR(os.fstat(fd).st_mode):
        os.close(_open_again(fd))
    return fd


def _writer(fd: int) -> tuple[Write, Callable[[], None]]:
    """Return a function that writes without blocking, and one that closes the descriptor.

    O_NONBLOCK is neither set nor relied on, because the program and other processes share the open file's flags.
    """
    mode = os.fstat(fd).st_mode
    if stat.S_ISSOCK(mode):
        sock = socket.socket(fileno=fd)
        return partial(_write_to_socket, sock), sock.close
    if stat.S_ISFIFO(mode):
        return lambda data: _write_to_pipe(fd, data), lambda: os.close(fd)
    if stat.S_ISREG(mode):  # share the file offset with the program's own writes
        return lambda data: os.write(fd, data), lambda: os.close(fd)
    try:
        ours = _open_again(fd)
    finally:
        os.close(fd)
    return lambda data: os.write(ours, data), lambda: os.close(ours)


def _write_to_socket(sock: socket.socket, data: bytes) -> int:
    if sock.family not in (socket.AF_UNIX, socket.AF_NETLINK) or os.geteuid() == os.getuid():
        return sock.send(data, _NONBLOCKING)
    sender = struct.pack("=iII", os.getpid(), os.geteuid(), os.getegid())  # by default, the real user is reported
    return sock.sendmsg([data], [(socket.SOL_SOCKET, socket.SCM_CREDENTIALS, sender)], _NONBLOCKING)


def _write_to_pipe(fd: int, data: bytes) -> int:
    try:
        return os.pwritev(fd, [data], -1, _RWF_NOWAIT)
    except NotImplementedError:  # this Python's C library lacks pwritev2(), as musl does before 1.2.5
        pass
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:  # an older kernel, or a named pipe; a read end gives EBADF
            raise
    with libc.closing_fd(_open_again(fd)) as ours:
        return os.write(ours, data)


def _open_again(fd: int) -> int:
    """Reopen the terminal or pipe behind a descriptor, for non-blocking writes."""
    flags = os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC
    with libc.closing_fd(os.open(f"/proc/self/fd/{fd}", flags)) as ours:
        # /dev/tty would give this process's own terminal.
        if os.isatty(ours) and fcntl.ioctl(ours, _TIOCGDEV, bytes(4)) != fcntl.ioctl(fd, _TIOCGDEV, bytes(4)):
            raise OSError(errno.ENXIO, "its name leads to another terminal")
        return os.dup(ours)
