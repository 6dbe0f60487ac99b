"""Keeps a crowded real port from resetting the clients whose data has overtaken their header.

Once a port has as many open handshakes as its backlog, the kernel answers with SYN cookies and keeps no state. A cookie
is valid only for a connection's first segment, and the kernel resets a client whose second one arrives in its place.
Natively, a short request is that first segment. Here the header is, and a full queue may drop it. So an eBPF filter
drops the segments behind it too, until TCP has repeated the header. Accepted sockets inherit the filter, which passes
all of their segments. A classic filter could not tell them from the listener, so this needs root's switch.
"""

import socket

from appswitch.linux import libc
from appswitch.linux.bpf import loader
from appswitch.linux.bpf.assembler import R0, R1, R2, R3, R4, R6, R7, R10, Assembler
from appswitch.linux.sockets.sockopt import SO_ATTACH_BPF, TCP_LISTEN
from appswitch.linux.sockets.view import view
from appswitch.peer.header.proxy2 import SIGNATURE

# From linux/bpf.h: the program's type, a helper's number, and offsets in struct __sk_buff and struct bpf_sock.
_SOCKET_FILTER = 1
_LOAD_BYTES = 26
_SKB_LENGTH, _SKB_SOCKET = 0, 168
_SOCKET_STATE = 72
#: A filter returns the number of bytes to keep.
_PASS, _DROP = -1, 0

# The offsets of two bytes in a TCP header, and flags in the second.
_DATA_OFFSET, _FLAGS = 12, 13
_FIN, _SYN, _RST = 1, 2, 4

_STACK_TCP = -16
_STACK_DATA = -24
_COMPARED_SIZE = 8


def attach(real_port_fd: int) -> None:
    """Attach the filter to a real port. Raises OSError if this process may not use eBPF."""
    with libc.closing_fd(loader.load("header_first", _program(), _SOCKET_FILTER)) as program:
        view(real_port_fd).setsockopt(socket.SOL_SOCKET, SO_ATTACH_BPF, program)


def _program() -> bytes:
    """Return a filter by which a listener drops data that does not begin like a header, and a FIN without data."""
    asm = Assembler()
    asm.mov(R6, R1)  # calls preserve R6 and R7: the segment, and its flags
    asm.load(R1, R6, _SKB_SOCKET, 8)
    asm.jump("pass", "==", R1, 0)
    asm.load(R1, R1, _SOCKET_STATE, 4)
    asm.jump("pass", "!=", R1, TCP_LISTEN)

    asm.mov(R2, 0)
    _emit_read(asm, _STACK_TCP, _FLAGS + 1)
    asm.load(R7, R10, _STACK_TCP + _FLAGS, 1)
    asm.jump("pass", "&", R7, _SYN | _RST)
    asm.load(R2, R10, _STACK_TCP + _DATA_OFFSET, 1)
    asm.shift_right(R2, 4)
    asm.multiply(R2, 4)
    asm.load(R1, R6, _SKB_LENGTH, 4)
    asm.jump("data", "!=", R1, R2)
    asm.jump("drop", "&", R7, _FIN)
    asm.jump("pass")

    asm.label("data")
    _emit_read(asm, _STACK_DATA, _COMPARED_SIZE)
    asm.load(R1, R10, _STACK_DATA, 8)
    asm.constant(R2, int.from_bytes(SIGNATURE[:_COMPARED_SIZE], "little"))
    asm.jump("drop", "!=", R1, R2)
    for label, result in (("pass", _PASS), ("drop", _DROP)):
        asm.label(label)
        asm.mov(R0, result)
        asm.exit()
    return asm.assemble()


def _emit_read(asm: Assembler, stack_offset: int, size: int) -> None:
    """Emit code that copies the bytes at offset R2 of the segment to the stack, and drops a segment that lacks them."""
    asm.mov(R1, R6)
    asm.address(R3, stack_offset)
    asm.mov(R4, size)
    asm.call(_LOAD_BYTES)
    asm.jump("drop", "!=", R0, 0)
