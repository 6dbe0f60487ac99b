"""MessagePack read item by item: what does not belong is noticed before it takes many times its size in memory."""

from __future__ import annotations

from typing import Any

import msgpack

#: How a list or a map begins.
_LISTS = frozenset([*range(0x80, 0xA0), *range(0xDC, 0xE0)])


class _Checked(msgpack.Unpacker):  # type: ignore[misc]
    """For msgpack without its compiled part, whose limits hold for headers that are read alone, too."""

    data = b""

    def unpack(self) -> Any:
        at = self.tell()
        if at < len(self.data) and self.data[at] in _LISTS:
            raise ValueError("a list where none belongs")
        return super().unpack()


def scalars(data: bytes, *, raw: bool) -> msgpack.Unpacker:
    """The items of `data`. Lists among them are read by their headers, `read_array_header` and `read_map_header`."""
    size = max(1, len(data))
    if msgpack.Unpacker.__module__ == "msgpack.fallback":
        found = _Checked(raw=raw, max_buffer_size=size)
        found.data = data
    else:
        found = msgpack.Unpacker(raw=raw, max_buffer_size=size, max_array_len=0, max_map_len=0)
    found.feed(data)
    return found
