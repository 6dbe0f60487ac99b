"""Finds the offsets of the kernel's fields that the epoll reader needs, in its BTF (Documentation/bpf/btf.rst).

Decoding all of its 100,000 or more types takes most of a second. So each structure is found by a search for the bytes
that start its record, which takes a few milliseconds in all. The self-test shows whether the results are right.
"""

import mmap
import struct
from collections.abc import Iterator
from typing import NamedTuple

PATH = "/sys/kernel/btf/vmlinux"

_HEADER = struct.Struct("=H2xIIIII")  # magic, header size, then the offset and size of the types and of the strings
_MAGIC = 0xEB9F
_TYPE = struct.Struct("=III")  # name, info, size
_MEMBER = struct.Struct("=III")  # name, type, offset in bits
_KIND_STRUCT = 4
#: Related types are close to each other, so a search starts this many bytes before the previous result.
_LOOK_BACK = 1 << 17


class UnknownLayout(Exception):
    """The BTF is malformed, or lacks a field. The message says which."""


class KernelOffsets(NamedTuple):
    """Offsets in bytes. Those of an epoll's item are relative to its link in the file's list."""

    task_files: int
    files_table: int
    table_size: int
    table_files: int
    file_private: int
    file_items: int
    file_references: int
    #: What must be added to the stored number of references. Linux 6.13 and later store one less.
    references_bias: int
    item_file: int
    item_number: int
    item_epoll: int
    item_events: int
    item_data: int


class Btf:
    """Looks up structures in the contents of a BTF file. Raises UnknownLayout."""

    def __init__(self, data: bytes | mmap.mmap) -> None:
        if len(data) < _HEADER.size:
            raise UnknownLayout("it is truncated")
        magic, start, types, types_size, strings, strings_size = _HEADER.unpack_from(data)
        if magic != _MAGIC or start + max(types + types_size, strings + strings_size) > len(data):
            raise UnknownLayout("its header is invalid")
        self._data = data
        self._types = range(start + types, start + types + types_size)
        self._strings = range(start + strings, start + strings + strings_size)
        self._previous = self._types.start

    def fields(self, names: tuple[str, ...], *wanted: str) -> dict[str, int]:
        """Return the offsets of the fields of the first structure that has one of these names and the wanted fields."""
        for name in names:
            for fields in self._structures(name):
                if fields.keys() >= set(wanted):
                    return fields
        raise UnknownLayout(f"it has no struct {names[0]} with {', '.join(wanted)}")

    def _structures(self, name: str) -> Iterator[dict[str, int]]:
        if (found := self._data.find(b"\0%s\0" % name.encode(), self._strings.start, self._strings.stop)) < 0:
            return
        for position in self._occurrences(struct.pack("=I", found + 1 - self._strings.start)):
            _, info, _ = _TYPE.unpack_from(self._data, position)
            first = position + _TYPE.size
            end = first + (info & 0xFFFF) * _MEMBER.size
            is_aligned = (position - self._types.start) % 4 == 0
            if is_aligned and info >> 24 & 0x7F == _KIND_STRUCT and end <= self._types.stop:
                self._previous = position
                members = _MEMBER.iter_unpack(self._data[first:end])
                yield {self._string(field): (bits & 0xFFFFFF) // 8 for field, _, bits in members}

    def _occurrences(self, key: bytes) -> Iterator[int]:
        """Yield each position of these bytes at which a type's record has room."""
        middle, last = max(self._types.start, self._previous - _LOOK_BACK), self._types.stop - _TYPE.size
        for position, stop in ((middle, last + len(key)), (self._types.start, middle)):
            while (position := self._data.find(key, position, stop)) >= 0:
                yield position
                position += 1

    def _string(self, offset: int) -> str:
        start = self._strings.start + offset
        return self._data[start : max(start, self._data.find(b"\0", start))].decode(errors="replace")


def find(btf: Btf) -> KernelOffsets:
    """Return the offsets. Raises UnknownLayout."""
    task = btf.fields(("task_struct",), "files")
    files = btf.fields(("files_struct",), "fdt")
    table = btf.fields(("fdtable",), "max_fds", "fd")
    file = btf.fields(("file",), "private_data", "f_ep")
    item = btf.fields(("epitem",), "ffd", "ep", "fllink", "event")
    key = btf.fields(("epoll_filefd", "epoll_key"), "file", "fd")
    event = btf.fields(("epoll_event",), "events", "data")
    if "f_ref" not in file and "f_count" not in file:
        raise UnknownLayout("it has no struct file with f_ref or f_count")
    link = item["fllink"]
    return KernelOffsets(
        task_files=task["files"],
        files_table=files["fdt"],
        table_size=table["max_fds"],
        table_files=table["fd"],
        file_private=file["private_data"],
        file_items=file["f_ep"],
        file_references=file["f_ref" if "f_ref" in file else "f_count"],
        references_bias=int("f_ref" in file),
        item_file=item["ffd"] + key["file"] - link,
        item_number=item["ffd"] + key["fd"] - link,
        item_epoll=item["ep"] - link,
        item_events=item["event"] + event["events"] - link,
        item_data=item["event"] + event["data"] - link,
    )


def of_this_kernel() -> KernelOffsets:
    """Return the offsets of the running kernel. Raises OSError or UnknownLayout."""
    with open(PATH, "rb", buffering=0) as file:
        try:
            data: bytes | mmap.mmap = mmap.mmap(file.fileno(), 0, mmap.MAP_PRIVATE, mmap.PROT_READ)
        except OSError, ValueError:  # mapping it needs Linux 6.16
            data = file.readall()
    return find(Btf(data))
