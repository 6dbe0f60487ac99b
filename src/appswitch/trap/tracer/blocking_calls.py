"""Describes the system calls that a signal can cut short: their timeouts, and what is left of a partial transfer.

signal(7) lists the calls that fail with EINTR even if no handler runs. The kernel restarts all others by itself.
"""

import errno
import math
import os
import select
import socket
import stat
import struct
import time
from collections import deque
from collections.abc import Sequence
from contextlib import AbstractContextManager, suppress
from socket import SO_RCVTIMEO, SO_SNDTIMEO, SOL_SOCKET
from typing import NamedTuple

from appswitch.linux import libc
from appswitch.linux.arch import NR, NUMBERS
from appswitch.linux.process import pidfd, procmem
from appswitch.linux.sockets.view import view
from appswitch.linux.syscalls.registers import Registers
from appswitch.linux.syscalls.seccomp import ERESTARTNOINTR, ERESTARTSYS
from appswitch.trap.answering.waiting_calls import deadline_of
from appswitch.trap.listeners.listener_options import MIN_TIMEOUT
from appswitch.trap.program import as_int

_NAMES = {number: name for name, number in NUMBERS.items()}


class _EventWait(NamedTuple):
    """Describes a call that waits for an event."""

    #: The position of the timeout among the call's arguments, or None if it has no timeout.
    timeout_index: int | None
    result_at_timeout: int


class _SocketWait(NamedTuple):
    """Describes an argument of a call that may be a socket, for which the call then waits."""

    socket_index: int
    timeout_option: int


_WAITS = {
    "epoll_wait": _EventWait(timeout_index=3, result_at_timeout=0),
    "epoll_pwait": _EventWait(timeout_index=3, result_at_timeout=0),
    "epoll_pwait2": _EventWait(timeout_index=3, result_at_timeout=0),
    "io_getevents": _EventWait(timeout_index=4, result_at_timeout=0),
    "rt_sigtimedwait": _EventWait(timeout_index=2, result_at_timeout=-errno.EAGAIN),
    "semtimedop": _EventWait(timeout_index=3, result_at_timeout=-errno.EAGAIN),
    "semop": _EventWait(timeout_index=None, result_at_timeout=0),
    # It fails with EINTR only if it has submitted nothing.
    "io_uring_enter": _EventWait(timeout_index=4, result_at_timeout=-errno.ETIME),
}
_IN_MILLISECONDS = ("epoll_wait", "epoll_pwait")
_RECEIVING = ("read", "readv", "preadv2", "recvfrom", "recvmsg", "recvmmsg", "accept", "accept4")
_SENDING = ("write", "writev", "pwritev2", "sendto", "sendmsg", "sendmmsg", "sendfile", "connect")
#: The calls that can wait for a socket.
_SOCKETS = {
    **dict.fromkeys(_RECEIVING, (_SocketWait(0, SO_RCVTIMEO),)),
    **dict.fromkeys(_SENDING, (_SocketWait(0, SO_SNDTIMEO),)),
    "splice": (_SocketWait(0, SO_RCVTIMEO), _SocketWait(2, SO_SNDTIMEO)),
}
#: The numbers of all calls that a signal can cut short.
INTERRUPTIBLE = frozenset(NUMBERS[name] for name in (*_WAITS, *_SOCKETS) if name in NUMBERS)

#: With these flags, several calls have the same effect as one.
_DIVISIBLE_FLAGS = int(socket.MSG_WAITALL | socket.MSG_NOSIGNAL | socket.MSG_MORE | socket.MSG_CMSG_CLOEXEC)
_TIMESPEC, _IOVEC = struct.Struct("=qq"), struct.Struct("=QQ")
_MSGHDR = struct.Struct("=16xQQQ")  # msg_iov, msg_iovlen, msg_control
_IOV_MAX = 1024
#: Flags of io_uring_enter(2), and the offset of the timeout's address in the struct that the first one announces.
_EXT_ARG, _ABS_TIMER, _RING_TIMEOUT_OFFSET = 1 << 3, 1 << 5, 16


class CallTimeout(NamedTuple):
    """The monotonic time at which a call ends, and its result then."""

    deadline: float
    result: int


class Transfer(NamedTuple):
    """A system call that transfers `size` bytes at `address`, or from the descriptor `source` if it is sendfile()."""

    number: int
    fd: int
    address: int
    size: int
    flags: int = 0
    source: int = -1

    @property
    def arguments(self) -> tuple[int, ...]:
        if self.number == NR.sendfile:  # `address` is that of the offset, which the kernel advances
            return self.fd, self.source, self.address, self.size
        return self.fd, self.address, self.size, self.flags, 0, 0

    def after(self, count: int) -> Transfer:
        """Return the call that remains when `count` bytes have been transferred."""
        address = self.address if self.number == NR.sendfile else self.address + count
        return self._replace(address=address, size=self.size - count)


def interruption_of(tid: int, call: Registers) -> int:
    """Return the result that the kernel would give a trapped call if a signal arrived while it waits."""
    if call.number in (NR.connect, NR.accept, NR.accept4):
        [wait] = _SOCKETS[_NAMES[call.number]]
        with suppress(OSError), _copy(tid, call.arguments[wait.socket_index]) as fd:
            if os.get_blocking(fd):
                timeout = view(fd).getsockopt(SOL_SOCKET, wait.timeout_option, len(MIN_TIMEOUT))
                return -errno.EINTR if any(timeout) and timeout != MIN_TIMEOUT else -ERESTARTSYS
    return -ERESTARTNOINTR


def is_timed_epoll_wait(number: int, arguments: Sequence[int]) -> bool:
    """Return whether a call is epoll_wait() or one of its variants, with a finite timeout."""
    return _NAMES.get(number, "").startswith("epoll_") and _is_timed_wait(number, arguments)


def _is_timed_wait(number: int, arguments: Sequence[int]) -> bool:
    """Return whether a call waits for an event with a timeout, which would start again if the call were repeated."""
    name = _NAMES.get(number, "")
    if name not in _WAITS or (index := _WAITS[name].timeout_index) is None:
        return False
    if name == "io_uring_enter":
        _ring, _to_submit, _min_complete, flags, *_ = arguments
        return flags & (_EXT_ARG | _ABS_TIMER) == _EXT_ARG
    return as_int(arguments[index]) >= 0 if name in _IN_MILLISECONDS else arguments[index] != 0


def timeout_of(tid: int, number: int, arguments: Sequence[int]) -> CallTimeout | None:
    """Return the timeout of a call as if it began now. Raises OSError.

    Returns None if an ignored signal cannot make the call fail with EINTR.
    """
    name = _NAMES[number]
    if name in _WAITS:
        seconds = _seconds_to_wait(tid, number, arguments)
        return CallTimeout(time.monotonic() + seconds, _WAITS[name].result_at_timeout)
    deadlines = []
    for wait in _SOCKETS[name]:
        with _copy(tid, arguments[wait.socket_index]) as fd:
            if stat.S_ISSOCK(os.fstat(fd).st_mode):
                deadlines.append(deadline_of(view(fd), wait.timeout_option))
    if name == "connect" and deadlines == [math.inf]:
        return None  # the kernel restarts it, so its EINTR is a worker's answer (`trap.transports.full_queue`)
    return CallTimeout(min(deadlines), -errno.EAGAIN) if deadlines else None


def _seconds_to_wait(tid: int, number: int, arguments: Sequence[int]) -> float:
    """Return the timeout of a call in `_WAITS`, which is infinite if it has none. Raises OSError."""
    name = _NAMES[number]
    index = _WAITS[name].timeout_index
    if index is None or not _is_timed_wait(number, arguments):
        return math.inf
    if name in _IN_MILLISECONDS:
        return as_int(arguments[index]) / 1e3
    address = _ring_timeout(tid, arguments[index]) if name == "io_uring_enter" else arguments[index]
    if not address:
        return math.inf
    seconds, nanoseconds = _TIMESPEC.unpack(procmem.read(tid, address, _TIMESPEC.size))
    return float(seconds + nanoseconds / 1e9)


def may_have_timeout(tid: int, number: int, arguments: Sequence[int]) -> bool:
    """Return whether `timeout_of` applies to a call and borrows no file, whose close() can block. Raises OSError."""
    if number not in INTERRUPTIBLE:
        return False
    links = (f"/proc/{tid}/fd/{as_int(arguments[wait.socket_index])}" for wait in _SOCKETS.get(_NAMES[number], ()))
    return all(os.readlink(link).startswith(("socket:", "pipe:")) for link in links)


def _ring_timeout(tid: int, address: int) -> int:
    """Return the address of the timeout in a struct io_uring_getevents_arg, which is 0 if it has none."""
    return int.from_bytes(procmem.read(tid, address + _RING_TIMEOUT_OFFSET, 8), "little")


def parts_of(tid: int, call: Registers) -> deque[Transfer]:
    """Return a call for each buffer of a call that waits until it has transferred all of them. Raises OSError."""
    name, (fd, *rest) = _NAMES[call.number], call.arguments
    if name == "sendfile":
        source, offset_address, count, *_ = rest
        return deque([Transfer(call.number, fd, offset_address, count, source=source)])
    # For a call with several buffers, `address` and `size` describe its array of struct iovec.
    control_address = 0
    if name in ("write", "writev"):
        address, size, *_ = rest
        number, flags = NR.write, 0
    elif name in ("sendto", "recvfrom"):
        address, size, flags_argument, *_ = rest
        number, flags = call.number, as_int(flags_argument)
    elif name in ("sendmsg", "recvmsg"):
        header_address, flags_argument, *_ = rest
        number, flags = NR.sendto if name == "sendmsg" else NR.recvfrom, as_int(flags_argument)
        address, size, control_address = _MSGHDR.unpack(procmem.read(tid, header_address, _MSGHDR.size))
    else:
        return deque()
    # Ancillary data is sent with the first byte, but may be received with any.
    if flags & ~_DIVISIBLE_FLAGS or (number == NR.recvfrom and (control_address or not flags & socket.MSG_WAITALL)):
        return deque()
    buffers = [(address, size)]
    if name in ("writev", "sendmsg", "recvmsg"):
        entries = range(address, address + _IOVEC.size * min(size, _IOV_MAX), _IOVEC.size)
        buffers = [_IOVEC.unpack(procmem.read(tid, entry, _IOVEC.size)) for entry in entries]
    return deque(Transfer(number, fd, start, length, flags) for start, length in buffers if length > 0)


def can_continue(tid: int, part: Transfer) -> bool:
    """Return whether the kernel would go on with a transfer: on a blocking stream, pipe or terminal without an error.

    Another call would consume the error, or raise a SIGPIPE.
    """
    with suppress(OSError), _copy(tid, part.fd) as fd:
        mode = os.fstat(fd).st_mode
        if stat.S_ISSOCK(mode):
            waits = view(fd).getsockopt(SOL_SOCKET, socket.SO_TYPE) == socket.SOCK_STREAM
        else:
            waits = part.number == NR.write and (stat.S_ISFIFO(mode) or os.isatty(fd))
        poll = select.poll()
        poll.register(fd, 0)
        failed = select.POLLERR if part.number == NR.recvfrom else select.POLLERR | select.POLLHUP
        return waits and os.get_blocking(fd) and not any(events & failed for _, events in poll.poll(0))
    return False


def _copy(tid: int, argument: int) -> AbstractContextManager[int]:
    """Borrow a duplicate of the thread's descriptor. Raises OSError."""
    if (fd := pidfd.copy_of_any(tid, as_int(argument))) < 0:
        raise OSError(errno.EBADF, os.strerror(errno.EBADF))
    return libc.closing_fd(fd)
