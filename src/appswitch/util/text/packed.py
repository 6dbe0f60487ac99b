"""Reads untrusted MessagePack item by item, because unpacking a list or map can take many times its size in memory."""

from typing import Any

import msgpack

#: The first bytes that start a list or a map.
_CONTAINER_MARKERS = frozenset([*range(0x80, 0xA0), *range(0xDC, 0xE0)])


class _ScalarUnpacker(msgpack.Unpacker):  # type: ignore[misc]
    """For pure-Python msgpack, where `max_array_len=0` cannot be used: it would also forbid reading a list's header."""

    data = b""

    def unpack(self) -> Any:
        offset = self.tell()
        if offset < len(self.data) and self.data[offset] in _CONTAINER_MARKERS:
            raise ValueError("a list where none belongs")
        return super().unpack()


def scalars(data: bytes, *, raw: bool) -> msgpack.Unpacker:
    """Return an unpacker that unpacks only scalars. Lists and maps need `read_array_header` and `read_map_header`."""
    size = max(1, len(data))
    if msgpack.Unpacker.__module__ == "msgpack.fallback":
        unpacker = _ScalarUnpacker(raw=raw, max_buffer_size=size)
        unpacker.data = data
    else:
        unpacker = msgpack.Unpacker(raw=raw, max_buffer_size=size, max_array_len=0, max_map_len=0)
    unpacker.feed(data)
    return unpacker
