"""BPF maps of several kinds, shared between processes by their descriptors."""

from __future__ import annotations

import ctypes
import mmap
import os
import struct
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux.bpf.objects import bpf

HASH, ARRAY, LRU_HASH, HASH_OF_MAPS, CGROUP_STORAGE, SOCKET_STORAGE, RING = 1, 2, 9, 13, 19, 24, 27
NO_PREALLOC, CLONE = 1, 1 << 9

_CREATE, _LOOKUP, _UPDATE, _DELETE, _NEXT_KEY = range(5)
_FD_BY_ID, _INFO, _BTF_LOAD, _TAKE = 14, 15, 18, 21


class Shape(NamedTuple):
    """Sizes are in bytes."""

    kind: int
    key: int
    value: int
    entries: int = 0
    flags: int = 0


class SharedMap:
    """Does not own `fd`."""

    def __init__(self, fd: int, shape: Shape) -> None:
        self.fd, self._shape = fd, shape

    def put(self, key: bytes, value: bytes) -> None:
        """Raises OSError: E2BIG or ENOMEM if there is no room."""
        assert len(value) == self._shape.value
        self._call(_UPDATE, key, ctypes.create_string_buffer(value, len(value)))

    def get(self, key: bytes) -> bytes | None:
        return self._read(_LOOKUP, key, self._shape.value)

    def take(self, key: bytes) -> bytes | None:
        """Delete an entry, and return its value."""
        return self._read(_TAKE, key, self._shape.value)

    def delete(self, key: bytes) -> None:
        with suppress(FileNotFoundError):
            self._call(_DELETE, key, None)

    def keys(self) -> list[bytes]:
        """The kernel starts over when the current key is deleted, so the walk is bounded."""
        found: dict[bytes, None] = {}
        key = None
        for _ in range(4 * self._shape.entries):
            if (key := self._read(_NEXT_KEY, key, self._shape.key)) is None:
                break
            found[key] = None
        return list(found)

    def _read(self, command: int, key: bytes | None, size: int) -> bytes | None:
        result = ctypes.create_string_buffer(size)
        try:
            self._call(command, key, result)
        except FileNotFoundError:
            return None
        return result.raw

    def _call(self, command: int, key: bytes | None, value: ctypes.Array[ctypes.c_char] | None) -> None:
        assert key is None or len(key) == self._shape.key
        held = None if key is None else ctypes.create_string_buffer(key, len(key))
        pointers = (0 if each is None else ctypes.addressof(each) for each in (held, value))
        bpf(command, struct.pack("=I4xQQ", self.fd, *pointers))


class Bell:
    """A ring buffer whose records mean nothing: `fd` is readable from the first one until `clear`."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self._consumed = memoryview(mmap.mmap(fd, mmap.PAGESIZE)).cast("Q")
        self._produced = memoryview(mmap.mmap(fd, mmap.PAGESIZE, prot=mmap.PROT_READ, offset=mmap.PAGESIZE)).cast("Q")

    def clear(self) -> None:
        self._consumed[0] = self._produced[0]


def create(name: str, shape: Shape, inner: int = 0) -> int:
    """Returns its descriptor. `inner`: a map like those that it is to hold. Raises OSError."""
    head = struct.pack("=6I4x15sx4x", *shape, inner, name.encode())
    if shape.kind != SOCKET_STORAGE:
        return bpf(_CREATE, head)
    types = _describe_words(shape.value // 4)
    try:
        return bpf(_CREATE, head + struct.pack("=III", types, 1, 2))
    finally:
        os.close(types)


def _describe_words(count: int) -> int:
    """Socket storage needs type information (BTF). Type 1 is an int, and type 2 an array of `count` of them."""
    integer, array = struct.pack("=4I", 1, 1 << 24, 4, 32), struct.pack("=6I", 0, 3 << 24, 0, 1, 1, count)
    types, names = integer + array, b"\0int\0"
    data = struct.pack("=HBB5I", 0xEB9F, 1, 0, 24, 0, len(types), len(types), len(names)) + types + names
    held = ctypes.create_string_buffer(data, len(data))
    return bpf(_BTF_LOAD, struct.pack("=Q8xI", ctypes.addressof(held), len(data)))


def id_of(fd: int) -> int:
    info = ctypes.create_string_buffer(8)
    bpf(_INFO, struct.pack("=IIQ", fd, len(info), ctypes.addressof(info)))
    return int.from_bytes(info.raw[4:], "little")


def open_by_id(id_: int) -> int:
    """Raises OSError."""
    return bpf(_FD_BY_ID, struct.pack("=I", id_))
