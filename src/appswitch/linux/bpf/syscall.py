"""The bpf(2) system call. It needs root, or CAP_BPF and CAP_NET_ADMIN, in the initial user namespace."""

import ctypes
import struct

from appswitch.linux import libc
from appswitch.linux.arch import NR

Buffer = ctypes.Array[ctypes.c_char]
_OBJ_GET_INFO_BY_FD = 15


def to_buffer(data: bytes) -> Buffer:
    """Copy `data` to memory that the kernel can read and write. The caller must keep it alive during the call."""
    return ctypes.create_string_buffer(data, len(data))


def bpf(command: int, attributes: bytes | Buffer) -> int:
    """Run a command with its `union bpf_attr`. Pass a buffer if the kernel writes results there. Raises OSError."""
    buffer = to_buffer(attributes) if isinstance(attributes, bytes) else attributes
    return libc.syscall(NR.bpf, command, ctypes.addressof(buffer), len(buffer))


def object_info(fd: int, size: int) -> bytes:
    """Return the first `size` bytes of a map's `bpf_map_info`, or of a program's `bpf_prog_info`."""
    info = ctypes.create_string_buffer(size)
    bpf(_OBJ_GET_INFO_BY_FD, struct.pack("=IIQ", fd, size, ctypes.addressof(info)))
    return info.raw
