"""Reads and writes the tables of iptables-legacy in the current network namespace (linux/netfilter_ipv4/ip_tables.h).

The kernel announces no change of these tables, so they can only be polled. Every function needs CAP_NET_ADMIN.
"""

import ctypes
import hashlib
import socket
import struct
from collections.abc import Container, Iterator
from typing import NamedTuple

from appswitch.linux import libc
from appswitch.linux.process import procfs

#: For each family, the file in /proc/net that lists the tables in use. It exists once the kernel has loaded the module.
NAME_FILES = {socket.AF_INET: "ip_tables_names", socket.AF_INET6: "ip6_tables_names"}
_GET_INFO, _GET_ENTRIES, _SET_REPLACE = 64, 65, 64
#: struct ipt_getinfo: the name, the hooks in use, their offsets, and the number and total size of the entries.
_INFO = struct.Struct("=32sI40sII")
_ENTRIES_HEADER, _REPLACE = struct.Struct("=32sI4x"), struct.Struct("=32sIII40sIQ")
_COUNTERS_SIZE = 16
#: struct xt_standard_target: the target's name, which is empty for a verdict, and the verdict.
_TARGET = struct.Struct("=2x29sxi")
_ACCEPT, _RETURN = -2, -5


class _Layout(NamedTuple):
    """The socket option level of a family, and offsets in its struct ipt_entry."""

    level: int
    offsets: int  # of the target and of the next entry; the kernel's statistics follow them
    matches: int


LAYOUTS = {
    socket.AF_INET: _Layout(socket.IPPROTO_IP, 88, 112),
    socket.AF_INET6: _Layout(socket.IPPROTO_IPV6, 140, 168),
}


class LegacyTable(NamedTuple):
    """One table. Its `entries` are its rules and the policies of its chains, without counters."""

    family: socket.AddressFamily
    name: str
    hooks: int
    hook_offsets: bytes
    entries: tuple[bytes, ...]

    @property
    def digest(self) -> str:
        return hashlib.sha256(b"".join(self.entries)).hexdigest()

    def rules(self) -> Iterator[bytes]:
        """Yield the entries, except those that only name a chain, end it, or accept by default."""
        layout = LAYOUTS[self.family]
        for entry in self.entries:
            (target_offset,) = struct.unpack_from("=H", entry, layout.offsets)
            name, verdict = _TARGET.unpack_from(entry.ljust(target_offset + _TARGET.size, b"\0"), target_offset)
            name = name.partition(b"\0")[0]
            is_unconditional = target_offset == layout.matches and not any(entry[: layout.offsets])
            if not (is_unconditional and (name == b"ERROR" or (not name and verdict in (_ACCEPT, _RETURN)))):
                yield entry


def tables(left_out: Container[str] = ()) -> list[LegacyTable]:
    """Return the tables in use, except those with these names. Raises OSError."""
    return [
        read(family, name)
        for family, file in NAME_FILES.items()
        for name in procfs.read_text(f"/proc/thread-self/net/{file}").split()
        if name not in left_out
    ]


def read(family: socket.AddressFamily, name: str) -> LegacyTable:
    """Return a table. The kernel creates it if it is not in use. Raises OSError, with EAGAIN if it has just changed."""
    layout = LAYOUTS[family]
    with socket.socket(family, socket.SOCK_DGRAM) as sock:
        info = _get(sock, layout.level, _GET_INFO, name.encode(), _INFO.size)
        _, hooks, hook_offsets, _, size = _INFO.unpack(info)
        header = _ENTRIES_HEADER.pack(name.encode(), size)
        data = _get(sock, layout.level, _GET_ENTRIES, header, len(header) + size)
    entries, start = [], len(header)
    while start < len(data):
        (length,) = struct.unpack_from("=H", data, start + layout.offsets + 2)
        fixed = data[start : start + layout.offsets + 4].ljust(layout.matches, b"\0")
        entries.append(fixed + data[start + layout.matches : start + length])
        start += length
    return LegacyTable(family, name, hooks, hook_offsets, tuple(entries))


def replace(old: LegacyTable, new: LegacyTable) -> None:
    """Atomically replace a table's content. Raises OSError."""
    data, counters = b"".join(new.entries), ctypes.create_string_buffer(_COUNTERS_SIZE * len(old.entries))
    sizes = len(new.entries), len(data)
    header = _REPLACE.pack(
        new.name.encode(), new.hooks, *sizes, new.hook_offsets, len(old.entries), ctypes.addressof(counters)
    )
    with socket.socket(new.family, socket.SOCK_DGRAM) as sock:
        sock.setsockopt(LAYOUTS[new.family].level, _SET_REPLACE, header + data)


def _get(sock: socket.socket, level: int, option: int, request: bytes, size: int) -> bytes:
    """Call getsockopt() for an option that reads a request from its buffer."""
    buffer, length = ctypes.create_string_buffer(request, size), ctypes.c_uint(size)
    libc.call("getsockopt", sock.fileno(), level, option, ctypes.addressof(buffer), ctypes.addressof(length))
    return buffer.raw
