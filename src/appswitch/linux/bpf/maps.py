"""BPF maps. Processes share a map by passing its descriptor."""

import ctypes
import mmap
import os
import struct
from contextlib import suppress
from typing import NamedTuple, Self

from appswitch.linux import libc
from appswitch.linux.bpf.syscall import Buffer, bpf, object_info, to_buffer

HASH, ARRAY, PROG_ARRAY, LRU_HASH, HASH_OF_MAPS, CGROUP_STORAGE, SOCKET_STORAGE, RING = 1, 2, 3, 9, 13, 19, 24, 27
REUSEPORT_SOCKETS = 20
NO_PREALLOC, CLONE = 1, 1 << 9

_CREATE, _LOOKUP, _UPDATE, _DELETE, _NEXT_KEY = range(5)
_GET_FD_BY_ID, _BTF_LOAD, _LOOKUP_AND_DELETE = 14, 18, 21


class MapSpec(NamedTuple):
    """The definition of a map. Sizes are in bytes."""

    kind: int
    key_size: int
    value_size: int
    max_entries: int = 0
    flags: int = 0


class BpfMap:
    """A map with keys and values of fixed sizes. It never closes `fd`: that is up to the caller."""

    def __init__(self, fd: int, spec: MapSpec) -> None:
        self.fd, self._spec = fd, spec

    @classmethod
    def create(cls, name: str, spec: MapSpec, inner: int = 0) -> Self:
        """Create an empty map. A map of maps needs `inner`, the descriptor of a template. Raises OSError."""
        attributes = struct.pack("=6I4x15sx4x", *spec, inner, name.encode())
        if spec.kind != SOCKET_STORAGE:
            return cls(bpf(_CREATE, attributes), spec)
        with libc.closing_fd(_load_btf(spec.value_size // 4)) as btf:
            return cls(bpf(_CREATE, attributes + struct.pack("=III", btf, 1, 2)), spec)  # key and value types

    def dup(self) -> Self:
        """Return the same map under a new descriptor."""
        return type(self)(os.dup(self.fd), self._spec)

    def put(self, key: bytes, value: bytes) -> None:
        """Add or replace an entry. Raises OSError, with E2BIG or ENOMEM if the map is full."""
        assert len(value) == self._spec.value_size
        self._call(_UPDATE, key, to_buffer(value))

    def get(self, key: bytes) -> bytes | None:
        return self._read(_LOOKUP, key, self._spec.value_size)

    def take(self, key: bytes) -> bytes | None:
        """Delete an entry and return its value, or None if there was none."""
        return self._read(_LOOKUP_AND_DELETE, key, self._spec.value_size)

    def delete(self, key: bytes) -> None:
        with suppress(FileNotFoundError):
            self._call(_DELETE, key, None)

    def keys(self) -> list[bytes]:
        """List the keys. The walk is bounded, because the kernel starts over whenever the current key is deleted."""
        keys: dict[bytes, None] = {}
        key = None
        for _ in range(4 * self._spec.max_entries):
            if (key := self._read(_NEXT_KEY, key, self._spec.key_size)) is None:
                break
            keys[key] = None
        return list(keys)

    def _read(self, command: int, key: bytes | None, size: int) -> bytes | None:
        result = ctypes.create_string_buffer(size)
        try:
            self._call(command, key, result)
        except FileNotFoundError:
            return None
        return result.raw

    def _call(self, command: int, key: bytes | None, value: Buffer | None) -> None:
        assert key is None or len(key) == self._spec.key_size
        key_buffer = None if key is None else to_buffer(key)
        pointers = (0 if buffer is None else ctypes.addressof(buffer) for buffer in (key_buffer, value))
        bpf(command, struct.pack("=I4xQQ", self.fd, *pointers))


class Doorbell:
    """A ring buffer that only wakes its reader: `fd` is readable from the first record until `clear` is called."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self._consumed = memoryview(mmap.mmap(fd, mmap.PAGESIZE)).cast("Q")
        self._produced = memoryview(mmap.mmap(fd, mmap.PAGESIZE, prot=mmap.PROT_READ, offset=mmap.PAGESIZE)).cast("Q")

    def clear(self) -> None:
        self._consumed[0] = self._produced[0]


def _load_btf(count: int) -> int:
    """Load the type information that socket storage needs. Type 1 is an int, and type 2 an array of `count` ints."""
    integer = struct.pack("=4I", 1, 1 << 24, 4, 32)  # linux/btf.h: name offset, BTF_KIND_INT, bytes, bits
    array = struct.pack("=6I", 0, 3 << 24, 0, 1, 1, count)  # no name, BTF_KIND_ARRAY, 0, element and index type, length
    types, names = integer + array, b"\0int\0"
    header = struct.pack("=HBB5I", 0xEB9F, 1, 0, 24, 0, len(types), len(types), len(names))  # struct btf_header
    data = to_buffer(header + types + names)
    return bpf(_BTF_LOAD, struct.pack("=Q8xI", ctypes.addressof(data), len(data)))


def map_id(fd: int) -> int:
    """Return the system-wide ID of a map."""
    return int.from_bytes(object_info(fd, 8)[4:], "little")


def map_name(fd: int) -> str:
    return object_info(fd, 40)[24:].rstrip(b"\0").decode()  # struct bpf_map_info


def open_map(id_: int) -> int:
    """Return a new descriptor for the map with this ID. Raises OSError."""
    return bpf(_GET_FD_BY_ID, struct.pack("=I", id_))
