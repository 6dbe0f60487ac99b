"""The framing that all netlink protocols share: message headers and attributes (netlink(7))."""

from __future__ import annotations

import struct
from collections.abc import Iterator

#: Message types.
ERROR, DONE = 2, 3
#: Request flags. Each includes NLM_F_REQUEST; CREATE also includes NLM_F_ACK and NLM_F_EXCL.
REQUEST, ACK, DUMP, CREATE = 0x001, 0x005, 0x301, 0x605
#: As CREATE, but what exists is replaced.
REPLACE = 0x505

_HEADER = struct.Struct("=IHHII")  # nlmsghdr: length, type, flags, sequence, port
_ATTRIBUTE = struct.Struct("=HH")  # nlattr: length, type
_ERRNO = struct.Struct("=i")


def pack(kind: int, flags: int, body: bytes, sequence: int) -> bytes:
    return _HEADER.pack(_HEADER.size + len(body), kind, flags, sequence, 0) + body


def messages(data: bytes) -> Iterator[tuple[int, int, bytes]]:
    """The type, sequence number and body of each message in a datagram, up to the first malformed one."""
    start = 0
    while start + _HEADER.size <= len(data):
        length, kind, _, sequence, _ = _HEADER.unpack_from(data, start)
        body = data[start + _HEADER.size : start + length]
        if length < _HEADER.size or (kind == ERROR and len(body) < _ERRNO.size):
            return
        yield kind, sequence, body
        start += (length + 3) & ~3


def error_number(body: bytes) -> int:
    """The errno in the body of an ERROR message; 0 for an acknowledgement."""
    return -int(_ERRNO.unpack_from(body)[0])


def attribute(kind: int, value: bytes) -> bytes:
    return _ATTRIBUTE.pack(_ATTRIBUTE.size + len(value), kind) + value + bytes(-len(value) % 4)


def attributes(body: bytes, start: int) -> dict[int, bytes]:
    """The attributes that follow the fixed part of a body, by type."""
    found = {}
    while start + _ATTRIBUTE.size <= len(body):
        length, kind = _ATTRIBUTE.unpack_from(body, start)
        found[kind] = body[start + _ATTRIBUTE.size : start + length]
        start += max((length + 3) & ~3, _ATTRIBUTE.size)
    return found
