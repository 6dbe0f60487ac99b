"""Generates the eBPF (tcx) program that answers repeated DNS queries on a device, and the entries of its map.

The program parses no DNS. It looks up the whole packet, without the fields that vary between equal queries, and
overwrites it with the stored reply. Any other packet continues to the relay.
"""

import itertools
import socket
import struct

from appswitch.linux.bpf.assembler import R0, R1, R2, R3, R4, R5, R6, R7, R8, R10, Assembler, Register
from appswitch.linux.sockets.sockopt import DNS_PORT

#: The longest packets, in bytes. Both must fit into the 512 bytes of an eBPF stack.
QUERY_SIZE, REPLY_SIZE = 160, 320
#: The map's value: the time of expiry (monotonic ns), the table's token, the index of the counter of its hits, and the
#: reply's length and packet.
VALUE = struct.Struct(f"=Q8sII{REPLY_SIZE}s")
_EXPIRY, _TOKEN, _COUNTER, _LENGTH, _REPLY = 0, 8, 16, 20, 24
#: The program tells a value from its replacement by the expiry. So each value's is earlier by other nanoseconds.
_serial_numbers = itertools.count()
_SERIAL_RANGE = 1 << 16

# The offsets of 16-bit fields in an IPv4 packet without options.
_IP_ID, _IP_CHECKSUM, _SOURCE_PORT, _PORT, _UDP_CHECKSUM, _DNS_ID, _DNS_FLAGS = 4, 10, 20, 22, 26, 28, 30
_VARYING_FIELDS = (_IP_ID, _IP_CHECKSUM, _SOURCE_PORT, _UDP_CHECKSUM, _DNS_ID)

# From linux/bpf.h: helper numbers, return codes and flags, and offsets in struct __sk_buff.
_LOOKUP, _KTIME, _STORE_BYTES, _REDIRECT, _LOAD_BYTES, _CHANGE_TAIL = 1, 5, 9, 23, 26, 38
_TCX_NEXT, _TCX_DROP, _F_INGRESS = -1, 2, 1
_SKB_LENGTH, _SKB_IFINDEX, _SKB_GSO_SIZE = 0, 40, 176

_STACK_KEY = -QUERY_SIZE
_STACK_VALUE = _STACK_KEY - VALUE.size
_STACK_INDEX = _STACK_VALUE - 4


def key(query: bytes) -> bytes:
    """Return the map's key for a query packet of at most QUERY_SIZE bytes."""
    return _zeroed(query, *_VARYING_FIELDS).ljust(QUERY_SIZE, b"\0")


def value(reply: bytes, token: bytes, expires_at: float, counter: int) -> bytes:
    """Return the map's value for a reply packet. It never leaves the host, so it omits the optional UDP checksum."""
    expiry = int(expires_at * 1e9) - next(_serial_numbers) % _SERIAL_RANGE
    return VALUE.pack(expiry, token, counter, len(reply), _zeroed(reply, _UDP_CHECKSUM))


def _zeroed(packet: bytes, *fields: int) -> bytes:
    result = bytearray(packet)
    for offset in fields:
        result[offset : offset + 2] = bytes(2)
    return bytes(result)


def program(replies_fd: int, token_fd: int, hits_fd: int, link_size: int) -> bytes:
    """Return the program for the device's egress. The last two maps are arrays of 64-bit values.

    The link-layer header of `link_size` bytes serves the reply too, because the device sends to its own address.
    """
    asm = Assembler()
    asm.mov(R6, R1)  # calls preserve R6 to R8: the packet, its source port, and its DNS ID
    _emit_key(asm, link_size)
    _emit_copy_of_value(asm, replies_fd)
    _emit_validity_check(asm, token_fd)
    _emit_reply(asm, link_size)
    _emit_lookup(asm, hits_fd, _STACK_VALUE + _COUNTER, "drop")
    asm.mov(R1, 1)
    asm.increment(R0, 0, R1)
    asm.load(R1, R6, _SKB_IFINDEX, 4)
    asm.mov(R2, _F_INGRESS)
    asm.call(_REDIRECT)
    asm.exit()
    for label, result in (("pass", _TCX_NEXT), ("drop", _TCX_DROP)):
        asm.label(label)
        asm.mov(R0, result)
        asm.exit()
    return asm.assemble()


def _emit_key(asm: Assembler, link_size: int) -> None:
    """Emit code that builds the packet's `key` on the stack."""
    asm.load(R1, R6, _SKB_GSO_SIZE, 4)
    asm.jump("pass", "!=", R1, 0)  # a batch of datagrams
    asm.load(R4, R6, _SKB_LENGTH, 4)
    asm.add(R4, -link_size)
    _emit_length_check(asm, R4, QUERY_SIZE)
    for offset in range(0, QUERY_SIZE, 8):
        asm.store(R10, _STACK_KEY + offset, 0, 8)
    asm.mov(R1, R6)
    asm.mov(R2, link_size)
    asm.address(R3, _STACK_KEY)
    asm.call(_LOAD_BYTES)
    asm.jump("pass", "!=", R0, 0)
    asm.load(R1, R10, _STACK_KEY + _PORT, 2)
    asm.jump("pass", "!=", R1, socket.htons(DNS_PORT))
    asm.load(R7, R10, _STACK_KEY + _SOURCE_PORT, 2)
    asm.load(R8, R10, _STACK_KEY + _DNS_ID, 2)
    for offset in _VARYING_FIELDS:
        asm.store(R10, _STACK_KEY + offset, 0, 2)


def _emit_copy_of_value(asm: Assembler, replies_fd: int) -> None:
    """Emit code that copies the key's value to the stack.

    The kernel reuses the memory of a replaced entry at once. So a second lookup checks that the entry is the same.
    """
    _emit_lookup(asm, replies_fd, _STACK_KEY, "pass")
    for offset in range(0, VALUE.size, 8):
        asm.load(R1, R0, offset, 8)
        asm.store(R10, _STACK_VALUE + offset, R1, 8)
    _emit_lookup(asm, replies_fd, _STACK_KEY, "pass")
    asm.load(R1, R0, _EXPIRY, 8)
    asm.load(R2, R10, _STACK_VALUE + _EXPIRY, 8)
    asm.jump("pass", "!=", R1, R2)


def _emit_validity_check(asm: Assembler, token_fd: int) -> None:
    asm.call(_KTIME)
    asm.load(R1, R10, _STACK_VALUE + _EXPIRY, 8)
    asm.jump("pass", ">=", R0, R1)
    asm.store(R10, _STACK_INDEX, 0, 4)
    _emit_lookup(asm, token_fd, _STACK_INDEX, "pass")
    asm.load(R1, R0, 0, 8)
    asm.load(R2, R10, _STACK_VALUE + _TOKEN, 8)
    asm.jump("pass", "!=", R1, R2)


def _emit_reply(asm: Assembler, link_size: int) -> None:
    """Emit code that overwrites the packet with the reply. It reuses R7 for the reply's length."""
    reply = _STACK_VALUE + _REPLY
    asm.store(R10, reply + _PORT, R7, 2)
    asm.store(R10, reply + _DNS_ID, R8, 2)
    asm.load(R7, R10, _STACK_VALUE + _LENGTH, 4)
    _emit_length_check(asm, R7, REPLY_SIZE)
    asm.mov(R1, R6)
    asm.mov(R2, R7)
    asm.add(R2, link_size)
    asm.mov(R3, 0)
    asm.call(_CHANGE_TAIL)
    asm.jump("pass", "!=", R0, 0)
    asm.mov(R1, R6)
    asm.mov(R2, link_size)
    asm.address(R3, reply)
    asm.mov(R4, R7)
    asm.mov(R5, 0)
    asm.call(_STORE_BYTES)
    asm.jump("drop", "!=", R0, 0)


def _emit_length_check(asm: Assembler, length: Register, maximum: int) -> None:
    asm.jump("pass", "<", length, _DNS_FLAGS)
    asm.jump("pass", ">=", length, maximum + 1)


def _emit_lookup(asm: Assembler, map_fd: int, stack_offset: int, on_miss: str) -> None:
    """Emit code that looks up the key at `stack_offset`, and leaves the value's address in R0."""
    asm.map(R1, map_fd)
    asm.address(R2, stack_offset)
    asm.call(_LOOKUP)
    asm.jump(on_miss, "==", R0, 0)
