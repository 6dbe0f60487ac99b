"""Wraps seccomp user notification (seccomp_unotify(2)): installs a filter, receives trapped calls and answers them.

The `listener` is the filter's descriptor, on which calls arrive. It is negative once the whole program has exited.
"""

import ctypes
import errno
import fcntl
import functools
import os
import select
import struct
from typing import NamedTuple
lazy from mmap import mmap

from appswitch.linux import features
from appswitch.linux.arch import NR
from appswitch.linux.libc import last_error, libc

SET_MODE_FILTER = 1
FLAG_NEW_LISTENER = 8
#: With the first flag, only SIGKILL ends a call that was received (Linux 5.19). With the second, the kernel restarts a
#: call that a signal ends before that (Linux 7.4).
_WAIT_KILLABLE_RECV, _RESTART_BEFORE_RECV = 32, 64
#: Results that only the kernel sees. After a handler, it restarts the call if that has SA_RESTART, or in any case.
ERESTARTSYS, ERESTARTNOINTR = 512, 513
_PR_SET_NO_NEW_PRIVS = 38

# The ioctls SECCOMP_IOCTL_NOTIF_*, and then their flags (linux/seccomp.h).
_RECV, _SEND, ID_VALID, _ADDFD, _SET_FLAGS = 0xC0502100, 0xC0182101, 0x40082102, 0x40182103, 0x40082104
_SYNC_WAKE_UP = 1
_ADDFD_SETFD = 1
_ADDFD_SEND = 2
_CONTINUE = 1

NOTIFICATION = struct.Struct("QIIiIQ6Q")
_RESPONSE = struct.Struct("QqiI")  # call ID, value, negative errno, flags
_ADDFD_REQUEST = struct.Struct("QIIII")  # call ID, flags, our descriptor, the caller's, its flags
_ID = struct.Struct("Q")
_new_tuple = tuple.__new__  # a faster equivalent of Call._make
# Requests use mutable buffers, because fcntl.ioctl() raises and discards an exception internally when given `bytes`.
_id, _response, _addfd_request = bytearray(_ID.size), bytearray(_RESPONSE.size), bytearray(_ADDFD_REQUEST.size)


class _SockFprog(ctypes.Structure):
    _fields_ = (("length", ctypes.c_ushort), ("code", ctypes.c_char_p))


class Call(NamedTuple):
    """A trapped system call (struct seccomp_notif): its ID, the calling thread, its number and its raw arguments."""

    id: int
    tid: int
    flags: int
    nr: int
    arch: int
    ip: int
    a0: int
    a1: int
    a2: int
    a3: int
    a4: int
    a5: int


class AlreadyFiltered(Exception):
    """The thread already has a seccomp listener, and the kernel allows only one (EBUSY)."""


@functools.cache
def wait_flags() -> int:
    """Return those of the flags for waiting calls that this kernel accepts. It checks them before it reads a filter."""
    for flags in (_WAIT_KILLABLE_RECV | _RESTART_BEFORE_RECV, _WAIT_KILLABLE_RECV):
        libc.syscall(NR.seccomp, SET_MODE_FILTER, FLAG_NEW_LISTENER | flags, None)
        if ctypes.get_errno() == errno.EFAULT and not features.left_out(features.WAIT_KILLABLE):
            return flags
    return 0


def with_wait_flags(program: bytes, flags: int) -> bytes:
    """Append such flags to a filter as one more instruction, for `install_filter` in native/container/confine.h."""
    return program + struct.pack("=4xI", flags)


def install(program: bytes, *, listener: bool = True, flags: int = 0) -> int:
    """Install a filter on this thread and its descendants. Return the close-on-exec listener, or 0 without `listener`.

    Without CAP_SYS_ADMIN in its user namespace, NO_NEW_PRIVS is set first. Raises AlreadyFiltered or OSError.
    """
    if features.left_out(features.NOTIFY):
        raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
    request = _SockFprog(len(program) // 8, program)
    arguments = NR.seccomp, SET_MODE_FILTER, FLAG_NEW_LISTENER | flags if listener else 0, ctypes.byref(request)
    fd: int = libc.syscall(*arguments)
    if fd < 0 and ctypes.get_errno() == errno.EACCES:
        libc.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
        fd = libc.syscall(*arguments)
    if fd < 0:
        raise AlreadyFiltered if ctypes.get_errno() == errno.EBUSY else last_error()
    return fd


def prefer_sync_wake_up(listener: int, enabled: bool = True) -> bool:
    """Set whether traps and answers wake the other side on the same CPU (Linux 6.6). Return False if unsupported."""
    if features.left_out(features.SYNC_WAKE_UP):
        return False
    try:
        fcntl.ioctl(listener, _SET_FLAGS, _SYNC_WAKE_UP if enabled else 0)
    except OSError:
        return False
    return True


def receive(listener: int, buffer: mmap) -> Call | None:
    """Return the next trapped call, or None if its thread was interrupted or has died meanwhile.

    The kernel writes it to the start of `buffer`, which must be zero. Python would copy a buffer of 1 KiB or less.
    """
    try:
        fcntl.ioctl(listener, _RECV, buffer)
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.EINTR):
            return None
        raise
    return _new_tuple(Call, NOTIFICATION.unpack_from(buffer))


def any_received(listener: int) -> bool:
    """Return whether any call has been received but not answered. poll(2) reports that as POLLOUT."""
    poll = select.poll()
    poll.register(listener, select.POLLOUT)
    return bool(poll.poll(0))


def valid(listener: int, call_id: int) -> bool:
    """Return whether the thread is still waiting for the answer to this call."""
    if listener < 0:
        return False
    try:
        _ID.pack_into(_id, 0, call_id)
        fcntl.ioctl(listener, ID_VALID, _id)
    except OSError:
        return False
    return True


def answer(listener: int, call_id: int, value: int, error: int = 0) -> bool:
    """Answer a call with a value or an errno. Return False if its thread was interrupted or has died."""
    return _send(listener, call_id, value, -error, 0)


def proceed(listener: int, call_id: int) -> bool:
    """Let the kernel execute the call itself. Use this only where no outcome of the call can do harm."""
    return _send(listener, call_id, 0, 0, _CONTINUE)


def _send(listener: int, call_id: int, value: int, error: int, flags: int) -> bool:
    if listener < 0:
        return False
    _RESPONSE.pack_into(_response, 0, call_id, value, error, flags)
    try:
        fcntl.ioctl(listener, _SEND, _response)
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ESRCH, errno.EINPROGRESS):
            return False
        raise
    return True


def replace_fd(listener: int, call_id: int, source: int, target: int, cloexec: bool) -> None:
    """Install our descriptor `source` as the caller's descriptor `target`. The call must still be answered."""
    _add_fd(listener, call_id, _ADDFD_SETFD, source, target, cloexec)


def add_fd(listener: int, call_id: int, source: int, cloexec: bool) -> int:
    """Give the caller a new descriptor, and return its number. The call must still be answered.

    Raises OSError: ENOENT or ESRCH if the call is gone and nothing was installed, or EMFILE at the caller's limit.
    """
    return _add_fd(listener, call_id, 0, source, 0, cloexec)


def hand_over(listener: int, call_id: int, source: int, cloexec: bool, target: int = -1) -> int:
    """Like `add_fd`, but atomically answer the call with the number, which is `target` unless that is negative.

    A signal must not interrupt this, or the kernel answers the call with 0 and installs nothing. Only this answer is
    certain to arrive: if a signal races with `answer`, that can succeed although the caller never gets it.
    """
    flags = _ADDFD_SEND if target < 0 else _ADDFD_SEND | _ADDFD_SETFD
    return _add_fd(listener, call_id, flags, source, max(target, 0), cloexec)


def _add_fd(listener: int, call_id: int, flags: int, source: int, target: int, cloexec: bool) -> int:
    _ADDFD_REQUEST.pack_into(_addfd_request, 0, call_id, flags, source, target, os.O_CLOEXEC if cloexec else 0)
    number: int = fcntl.ioctl(listener, _ADDFD, _addfd_request)
    return number
