"""Builds the part of a program's seccomp filter for the call table of 32-bit programs (i386, or Arm's EABI).

The switch cannot serve their sockets. So they run, but each call that the main filter traps or guards is refused.
"""

import errno
from typing import NamedTuple

from appswitch.launch import listener_guard
from appswitch.linux.arch import COMMON, MACHINE
from appswitch.linux.bpf.classic import ALLOW, NOTIFY, FilterAssembler


class CallTable(NamedTuple):
    """A call table's AUDIT_ARCH_* value and numbers. `socketcall` is 0 if it has no such multiplexer."""

    arch: int
    socket: int
    socketcall: int
    ioctl: int
    seccomp: int
    #: setns, bind, connect, listen, accept, accept4, getsockname, getpeername, getsockopt, setsockopt, and each send.
    refused: tuple[int, ...]


_TABLES = {
    "x86_64": CallTable(0x40000003, 359, 102, 54, 354, (346, 361, 362, 363, 364, 365, 366, 367, 368, 369, 370, 345)),
    "aarch64": CallTable(0x40000028, 281, 0, 54, 383, (375, *range(282, 288), 289, 290, 294, 295, 296, 366, 374)),
}
TABLE = _TABLES.get(MACHINE, CallTable(0, 0, 0, 0, 0, ()))
#: The operations of socketcall(2): socket, and those that are allowed (socketpair, shutdown and each recv).
_SYS_SOCKET, _ALLOWED_OPERATIONS = 1, (8, 10, 12, 13, 17, 19)
_IO_URING = [number for name, number in COMMON.items() if name.startswith("io_uring")]


def add(asm: FilterAssembler, guarded_ioctls: range) -> None:
    """Emit code for a call of a foreign table, whose architecture is loaded. socket() is trapped, for a message."""
    asm.jump_equal(TABLE.arch, no="32-refuse")
    asm.load_nr()
    asm.jump_equal(TABLE.socket, yes="32-socket")
    for number in (*TABLE.refused, *_IO_URING):
        asm.jump_equal(number, yes="32-refuse")
    listener_guard.add(asm, TABLE.seccomp)
    asm.jump_equal(TABLE.ioctl, yes="32-ioctl", no=0 if TABLE.socketcall else "32-allow")
    if TABLE.socketcall:
        asm.jump_equal(TABLE.socketcall, no="32-allow")
        asm.load_arg(0)
        for operation in _ALLOWED_OPERATIONS:
            asm.jump_equal(operation, yes="32-allow")
        asm.jump_equal(_SYS_SOCKET, yes="32-socket", no="32-refuse")
    asm.label("32-ioctl")
    asm.load_arg(1)
    asm.jump_at_least(guarded_ioctls.stop, yes="32-allow")
    asm.jump_at_least(guarded_ioctls.start, yes="32-refuse")
    asm.label("32-allow")
    asm.ret(ALLOW)
    asm.label("32-socket")
    asm.ret(NOTIFY)
    asm.label("32-refuse")
    asm.fail(errno.ENOSYS)
