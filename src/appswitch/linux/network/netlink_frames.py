"""The framing that all netlink protocols share: message headers and attributes (netlink(7))."""

import struct
from collections.abc import Iterator

#: Message types.
ERROR, DONE = 2, 3
#: Request flags. Each includes NLM_F_REQUEST; CREATE also includes NLM_F_ACK and NLM_F_EXCL.
REQUEST, ACK, DUMP, CREATE = 0x001, 0x005, 0x301, 0x605
#: Like CREATE, but replaces an existing object.
REPLACE = 0x505

#: NLM_F_DUMP_INTR: the objects changed during a dump, so some may be missing from it.
DUMP_INTERRUPTED = 0x10

_HEADER = struct.Struct("=IHHII")  # nlmsghdr: length, type, flags, sequence, port
_ATTRIBUTE = struct.Struct("=HH")  # nlattr: length, type
_ERRNO = struct.Struct("=i")


def pack(kind: int, flags: int, body: bytes, sequence: int) -> bytes:
    return _HEADER.pack(_HEADER.size + len(body), kind, flags, sequence, 0) + body


def messages(data: bytes) -> Iterator[tuple[int, int, bytes]]:
    """Yield the type, sequence number and body of each message in a datagram, up to the first malformed one."""
    return ((kind, sequence, body) for kind, _, sequence, body in with_flags(data))


def with_flags(data: bytes) -> Iterator[tuple[int, int, int, bytes]]:
    """Like `messages`, but yield each message's flags after its type."""
    start = 0
    while start + _HEADER.size <= len(data):
        length, kind, flags, sequence, _ = _HEADER.unpack_from(data, start)
        body = data[start + _HEADER.size : start + length]
        if length < _HEADER.size or (kind == ERROR and len(body) < _ERRNO.size):
            return
        yield kind, flags, sequence, body
        start += (length + 3) & ~3


def error_number(body: bytes) -> int:
    """Return the errno in the body of an ERROR or DONE message, which is 0 for success."""
    return -int(_ERRNO.unpack_from(body)[0]) if len(body) >= _ERRNO.size else 0


def attribute(kind: int, value: bytes) -> bytes:
    return _ATTRIBUTE.pack(_ATTRIBUTE.size + len(value), kind) + value + bytes(-len(value) % 4)


def attributes(body: bytes, start: int) -> dict[int, bytes]:
    """Return a body's attributes by type. They begin at the offset `start`, after its fixed part."""
    by_type = {}
    while start + _ATTRIBUTE.size <= len(body):
        length, kind = _ATTRIBUTE.unpack_from(body, start)
        by_type[kind] = body[start + _ATTRIBUTE.size : start + length]
        start += max((length + 3) & ~3, _ATTRIBUTE.size)
    return by_type
