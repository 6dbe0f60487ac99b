"""Lists the eBPF programs that are attached to a network device or a control group. This needs root."""

import ctypes
import struct

from appswitch.linux.bpf.syscall import bpf, object_info, to_buffer

_PROG_GET_FD_BY_ID, _PROG_QUERY = 13, 16
_QUERY_EFFECTIVE = 1
_NAME_OFFSET, _NAME_SIZE = 64, 16  # in struct bpf_prog_info
_MAX_PROGRAMS = 1024


def ids(target: int, attach_type: int, *, inherited: bool = False) -> tuple[int, ...]:
    """Return the IDs of the programs of a device (an index) or a cgroup (a descriptor). Raises OSError.

    With `inherited`, those of the cgroup's ancestors follow, innermost first.
    """
    found, flags = ctypes.create_string_buffer(4 * _MAX_PROGRAMS), _QUERY_EFFECTIVE if inherited else 0
    # The kernel updates the array's length, at offset 24.
    query = to_buffer(struct.pack("=III4xQI36x", target, attach_type, flags, ctypes.addressof(found), _MAX_PROGRAMS))
    bpf(_PROG_QUERY, query)
    (count,) = struct.unpack_from("=I", query, 24)
    return struct.unpack_from(f"={count}I", found)


def open_program(id_: int) -> int:
    """Return a new descriptor for the program with this ID. Raises OSError."""
    return bpf(_PROG_GET_FD_BY_ID, struct.pack("=I8x", id_))


def name(program: int) -> str:
    return object_info(program, _NAME_OFFSET + _NAME_SIZE)[_NAME_OFFSET:].rstrip(b"\0").decode()
