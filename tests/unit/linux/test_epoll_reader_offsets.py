"""The epoll reader's offsets come from the BTF of older and newer kernels, and bad BTF gives a reason."""

import struct

import pytest

from appswitch.linux.bpf.epoll_reader.offsets import Btf, KernelOffsets, UnknownLayout, find

STRUCT, UNION, FORWARD = 4, 5, 7
COMMON = [
    (FORWARD, "file", {}),
    (UNION, "file", {"private_data": 1, "f_ep": 2, "f_count": 3}),
    (STRUCT, "file", {"name": 0}),  # another subsystem's, with the same name
    (STRUCT, "epitem", {"ffd": 48, "ep": 72, "fllink": 80, "event": 104}),
    (STRUCT, "filler", {f"field{number}": number for number in range(12_000)}),
    (STRUCT, "task_struct", {"files": 1928}),
    (STRUCT, "files_struct", {"fdt": 32}),
    (STRUCT, "fdtable", {"max_fds": 0, "fd": 8}),
    (STRUCT, "epoll_event", {"events": 0, "data": 4}),
]
OLD = [
    (STRUCT, "file", {"f_count": 56, "private_data": 200, "f_ep": 208}),
    (STRUCT, "epoll_filefd", {"file": 0, "fd": 8}),
]
NEW = [(STRUCT, "file", {"private_data": 24, "f_ep": 128, "f_ref": 168}), (STRUCT, "epoll_key", {"file": 0, "fd": 8})]


def encode(types: list[tuple[int, str, dict[str, int]]]) -> bytes:
    strings, offsets, records = bytearray(b"\0"), {}, bytearray()

    def string(text: str) -> int:
        if text not in offsets:
            offsets[text] = len(strings)
            strings.extend(text.encode() + b"\0")
        return offsets[text]

    for kind, name, fields in types:
        records += struct.pack("=III", string(name), kind << 24 | len(fields), 0)
        for field, offset in fields.items():
            records += struct.pack("=III", string(field), 1, 8 * offset)
    return struct.pack("=HBB5I", 0xEB9F, 1, 0, 24, 0, len(records), len(records), len(strings)) + records + strings


def test_the_layouts_of_old_and_new_kernels() -> None:
    old = KernelOffsets(1928, 32, 0, 8, 200, 208, 56, 0, -32, -24, -8, 24, 28)
    assert find(Btf(encode(COMMON + OLD))) == old
    new = old._replace(file_private=24, file_items=128, file_references=168, references_bias=1)
    assert find(Btf(encode(COMMON + NEW))) == new


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (lambda: b"", "truncated"),
        (lambda: encode(COMMON + NEW)[:-1], "header is invalid"),
        (lambda: encode(COMMON + NEW[1:]), "no struct file with private_data, f_ep"),
        (lambda: encode(COMMON + NEW[:1]), "no struct epoll_filefd"),
        (lambda: encode([*COMMON, NEW[1], (STRUCT, "file", {"private_data": 0, "f_ep": 8})]), "f_ref or f_count"),
    ],
)
def test_unusable_btf_gives_a_reason(data, reason: str) -> None:
    with pytest.raises(UnknownLayout, match=reason):
        find(Btf(data()))
