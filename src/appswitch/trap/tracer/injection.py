"""Installs a descriptor in a thread stopped by ptrace, which is made to create a socket pair and receive it there."""

import errno
import os
import resource
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from appswitch.linux.arch import NR
from appswitch.linux.process import pidfd, procmem
from appswitch.linux.sockets.view import view
from appswitch.trap.tracer.stopped_call import StoppedCall

# The thread's calls use this much of its stack: a struct msghdr, space for one SCM_RIGHTS message, and an int[2].
_HEADER, _RIGHTS, _PAIR = struct.Struct("=32xQQ8x"), struct.Struct("=Q8xi4x"), struct.Struct("=ii")
_SCRATCH_SIZE = _HEADER.size + _RIGHTS.size + _PAIR.size
_INT, _LIMIT = struct.Struct("=i"), struct.Struct("=QQ")
#: Free descriptor numbers that an injection needs.
_SPARE_FDS = 3
_EMFILE = errno.EMFILE, os.strerror(errno.EMFILE)


def install(call: StoppedCall, ours: int, target: int | None, cloexec: bool) -> int:
    """Put a copy of `ours` at the thread's `target`, or its lowest free number, and return that. Raises OSError."""
    try:
        return _install(call, ours, target, cloexec, None)
    except OSError as error:
        if error.errno != errno.EMFILE:
            raise
    with _raised_limit(call) as limit:
        return _install(call, ours, target, cloexec, limit)


def _install(call: StoppedCall, ours: int, target: int | None, cloexec: bool, limit: int | None) -> int:
    """Make one attempt. `limit` is the program's own RLIMIT_NOFILE while that is raised, and otherwise None."""
    with scratch(call) as address:
        rights_address, pair_address = address + _HEADER.size, address + _HEADER.size + _RIGHTS.size
        procmem.write_unchecked(call.tid, address, _HEADER.pack(rights_address, _RIGHTS.size) + bytes(_RIGHTS.size))
        call.execute(NR.socketpair, socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC, 0, pair_address)
        sender, receiver = temporary = list(_PAIR.unpack(procmem.read(call.tid, pair_address, _PAIR.size)))
        try:
            if target is None and limit is not None and sender >= limit:
                raise OSError(*_EMFILE)
            _send(call.tid, sender, ours)
            if target is None:  # free the lowest number for the new descriptor
                call.execute(NR.close, temporary.pop(0))
            flags = socket.MSG_DONTWAIT | (socket.MSG_CMSG_CLOEXEC if cloexec or target is not None else 0)
            call.execute(NR.recvmsg, receiver, address, flags)
            length, received = _RIGHTS.unpack(procmem.read(call.tid, rights_address, _RIGHTS.size))
            if not length:
                raise OSError(*_EMFILE)
            if target is None or target == received:
                return int(received)
            temporary.append(received)
            call.execute(NR.dup3, received, target, os.O_CLOEXEC if cloexec else 0)
            if target in temporary:  # another thread had closed it
                temporary.remove(target)
            return target
        finally:
            _close(call, sorted(temporary))


def _send(tid: int, number: int, ours: int) -> None:
    """Send `ours` through the thread's socket. Another thread may have swapped that, so no data is written."""
    if (copy := pidfd.copy_of_any(tid, number)) < 0:
        raise OSError(errno.EBADF, os.strerror(errno.EBADF))
    try:
        sock = view(copy)
        if sock.getsockopt(socket.SOL_SOCKET, socket.SO_DOMAIN) != socket.AF_UNIX:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        rights = socket.SOL_SOCKET, socket.SCM_RIGHTS, _INT.pack(ours)
        sock.sendmsg([b""], [rights], socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
    finally:
        os.close(copy)


def _close(call: StoppedCall, numbers: list[int]) -> None:
    if len(numbers) > 1 and numbers[-1] - numbers[0] == len(numbers) - 1:
        with suppress(OSError):  # the program's own seccomp filter may forbid this call
            call.execute(NR.close_range, numbers[0], numbers[-1], 0)
            return
    for number in numbers:
        call.execute(NR.close, number)


@contextmanager
def scratch(call: StoppedCall) -> Iterator[int]:
    """Borrow memory next to the stack pointer. It is restored, because x86-64 programs keep data just below it."""
    address = call.registers.sp - _SCRATCH_SIZE
    try:
        saved = procmem.read(call.tid, address, _SCRATCH_SIZE)
    except OSError:  # the stack has not grown that far
        address = call.registers.sp
        saved = procmem.read(call.tid, address, _SCRATCH_SIZE)
    try:
        yield address
    finally:
        if not call.gone:
            procmem.write_unchecked(call.tid, address, saved)


@contextmanager
def _raised_limit(call: StoppedCall) -> Iterator[int]:
    """Raise the thread's descriptor limit for the temporary descriptors. Yields the program's own limit."""
    soft, hard = _exchange_limit(call, None)
    try:
        _exchange_limit(call, (soft + _SPARE_FDS, max(hard, soft + _SPARE_FDS)))
    except PermissionError:  # it is at its hard limit
        raise OSError(*_EMFILE) from None
    try:
        yield soft
    finally:
        _exchange_limit(call, (soft, hard))


def _exchange_limit(call: StoppedCall, new: tuple[int, int] | None) -> tuple[int, int]:
    """Have the thread set its RLIMIT_NOFILE, unless `new` is None. Returns the previous one."""
    with scratch(call) as address:
        procmem.write_unchecked(call.tid, address, _LIMIT.pack(*new or (0, 0)))
        call.execute(NR.prlimit64, 0, resource.RLIMIT_NOFILE, address if new else 0, address)
        soft, hard = _LIMIT.unpack(procmem.read(call.tid, address, _LIMIT.size))
    return soft, hard
