# SPDX-License-Identifier: MIT OR GPL-2.0-only
# Copyright 2026 The AppSwitch developers
#
# Unlike the rest of AppSwitch, this file and the program that it assembles are under either of these licences, because
# the kernel lets only GPL-compatible programs read its memory. LICENSE-MIT has the text of the first.
"""Assembles the epoll reader's program for the offsets of one kernel.

The program takes no lock, so an item may be changed, or freed and reused, while it is read. Every access goes through
bpf_probe_read_kernel(), which fails instead of faulting. A reading counts only if each item names the file, and if a
second walk of the file's list finds the same values. Memory that belongs to something else is therefore not reported.
"""

from appswitch.linux.bpf.assembler import R0, R1, R2, R3, R6, R7, R8, R9, R10, Assembler, Register
from appswitch.linux.bpf.epoll_reader.offsets import KernelOffsets
from appswitch.linux.bpf.epoll_reader.reader import ENTRY, HEADER, MAX_REGISTRATIONS, UNRELIABLE

#: The kernel's name for the licence above.
LICENSE = "Dual MIT/GPL"

_GET_CURRENT_TASK, _PROBE_READ_KERNEL = 35, 113
#: The offsets in `HEADER`.
_FD, _COUNT, _REFERENCES, _IDENTITY = 0, 4, 8, 16
#: The stack has a slot for the value that is being read, and one for the count of the first walk.
_VALUE, _FIRST_COUNT = -8, -16
_CONTEXT, _FILE, _LINK, _SEEN = R6, R7, R8, R9


def assemble(offsets: KernelOffsets) -> bytes:
    """Return the program. Its context is described in `reader`."""
    asm = Assembler()
    asm.mov(_CONTEXT, R1)
    asm.mov(R0, UNRELIABLE)  # older kernels store only registers into a context
    asm.store(_CONTEXT, _COUNT, R0, 4)
    _find_file(asm, offsets)
    _read(asm, _FILE, offsets.file_references, 8)
    asm.add(R0, offsets.references_bias)
    asm.store(_CONTEXT, _REFERENCES, R0, 8)
    _read(asm, _FILE, offsets.file_private, 8)
    asm.store(_CONTEXT, _IDENTITY, R0, 8)

    _walk(asm, offsets, is_second=False)
    asm.store(R10, _FIRST_COUNT, _SEEN, 8)
    _walk(asm, offsets, is_second=True)
    asm.load(R0, R10, _FIRST_COUNT, 8)
    asm.jump("exit", "!=", R0, _SEEN)
    asm.store(_CONTEXT, _COUNT, _SEEN, 4)

    asm.label("exit")
    asm.mov(R0, 0)
    asm.exit()
    return asm.assemble()


def _read(asm: Assembler, base: Register, offset: int, size: int) -> None:
    """Read kernel memory into R0, or exit if that fails."""
    asm.mov(R3, base)
    asm.add(R3, offset)
    asm.address(R1, _VALUE)
    asm.mov(R2, size)
    asm.call(_PROBE_READ_KERNEL)
    asm.jump("exit", "!=", R0, 0)
    asm.load(R0, R10, _VALUE, size)


def _find_file(asm: Assembler, offsets: KernelOffsets) -> None:
    """Look the descriptor up in the table of the calling thread, whose reference keeps the file alive."""
    table, number = R8, R9
    asm.call(_GET_CURRENT_TASK)
    _read(asm, R0, offsets.task_files, 8)
    _read(asm, R0, offsets.files_table, 8)
    asm.mov(table, R0)
    asm.load(number, _CONTEXT, _FD, 4)
    _read(asm, table, offsets.table_size, 4)
    asm.jump("exit", ">=", number, R0)
    _read(asm, table, offsets.table_files, 8)
    asm.multiply(number, 8)
    asm.add(R0, number)
    _read(asm, R0, 0, 8)
    asm.jump("exit", "==", R0, 0)
    asm.mov(_FILE, R0)


def _walk(asm: Assembler, offsets: KernelOffsets, *, is_second: bool) -> None:
    """Count the file's items. The first walk stores their fields, and the second exits unless it finds the same."""
    end = "second-end" if is_second else "first-end"
    fields = (offsets.item_epoll, 8), (offsets.item_number, 4), (offsets.item_events, 4), (offsets.item_data, 8)
    asm.mov(_SEEN, 0)
    _read(asm, _FILE, offsets.file_items, 8)
    asm.jump(end, "==", R0, 0)
    asm.mov(_LINK, R0)
    for index in range(MAX_REGISTRATIONS):
        _read(asm, _LINK, 0, 8)  # the list's head and each link start with the next link
        asm.jump(end, "==", R0, 0)
        asm.mov(_LINK, R0)
        position = HEADER.size + index * ENTRY.size
        for offset, size in fields:
            _read(asm, _LINK, offset, size)
            if is_second:
                asm.load(R1, _CONTEXT, position, size)
                asm.jump("exit", "!=", R0, R1)
            else:
                asm.store(_CONTEXT, position, R0, size)
            position += size
        _read(asm, _LINK, offsets.item_file, 8)
        asm.jump("exit", "!=", R0, _FILE)
        asm.add(_SEEN, 1)
    _read(asm, _LINK, 0, 8)
    asm.jump("exit", "!=", R0, 0)
    asm.label(end)
