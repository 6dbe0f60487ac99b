"""Creates rings (io_uring(7)) that the kernel restricts to a list of operations, and describes such a list."""

import ctypes
import errno
import os
import struct
from collections.abc import Collection
from functools import cache

from appswitch.linux import libc
from appswitch.linux.arch import NR
from appswitch.linux.process.threads import call_in_thread

#: The size of struct io_uring_params.
PARAMS_SIZE = 120
#: The start of that struct, without its outputs: cq_entries, flags, the polling thread's settings, and the rest.
_INPUTS = struct.Struct("=4xII8s4x16s")
_FLAGS, _WQ_FD = slice(8, 12), slice(24, 28)
_CQSIZE, _R_DISABLED = 1 << 3, 1 << 6
#: The opcodes of io_uring_register(2) that are used here.
_PROBE, _RESTRICTIONS, _ENABLE_RINGS = 8, 11, 12
#: A struct io_uring_restriction, and its kinds.
_RESTRICTION = struct.Struct("=HB13x")
_REGISTER_OPCODE, _OPERATION, _ENTRY_FLAGS = 0, 1, 2
_KNOWN_ENTRY_FLAGS = 0x7F
#: A struct io_uring_probe has this header, and then an entry for each operation.
_PROBE_HEADER, _PROBE_ENTRY = struct.Struct("=BB14x"), struct.Struct("=BxH4x")
MAX_PROBE_ENTRIES = 256


def flags_of(params: bytes) -> int:
    return int.from_bytes(params[_FLAGS], "little")


def attached_descriptor(params: bytes) -> int:
    """Return the descriptor that IORING_SETUP_ATTACH_WQ refers to."""
    return int.from_bytes(params[_WQ_FD], "little")


def with_flags(params: bytes, flags: int) -> bytes:
    return params[: _FLAGS.start] + flags.to_bytes(4, "little") + params[_FLAGS.stop :]


def inputs_of(params: bytes) -> bytes:
    """Return a struct io_uring_params with zeros in the fields that the kernel only writes."""
    cq_entries, flags, *others = _INPUTS.unpack_from(params)
    return _INPUTS.pack(cq_entries if flags & _CQSIZE else 0, flags, *others).ljust(PARAMS_SIZE, b"\0")


def unavailable_error() -> int:
    """Return the errno with which the kernel denies this process any ring, or 0. No ring is created."""
    try:
        libc.syscall(NR.io_uring_setup, 0, None)
    except OSError as error:
        if error.errno != errno.EFAULT:
            return error.errno or errno.ENOSYS
    return 0


def settings() -> tuple[int, int]:
    """Return kernel.io_uring_disabled and kernel.io_uring_group, or their defaults if the kernel lacks them."""
    try:
        with open("/proc/sys/kernel/io_uring_disabled") as disabled, open("/proc/sys/kernel/io_uring_group") as group:
            return int(disabled.read()), int(group.read())
    except FileNotFoundError:
        return 0, -1


@cache
def supported() -> frozenset[int]:
    """Return the operations that this kernel has. Raises OSError."""
    probe = ctypes.create_string_buffer(probe_size(MAX_PROBE_ENTRIES))

    def fill() -> None:
        with libc.closing_fd(libc.syscall(NR.io_uring_setup, 1, ctypes.create_string_buffer(PARAMS_SIZE))) as ring:
            libc.syscall(NR.io_uring_register, ring, _PROBE, probe, MAX_PROBE_ENTRIES)

    call_in_thread(fill)  # the end of a ring interrupts a system call of the thread that has created it
    return frozenset(number for number, flags in _PROBE_ENTRY.iter_unpack(probe.raw[_PROBE_HEADER.size :]) if flags & 1)


def probe_size(count: int) -> int:
    return _PROBE_HEADER.size + count * _PROBE_ENTRY.size


def probe_result(operations: Collection[int], last: int, count: int) -> bytes:
    """Return a struct io_uring_probe with up to `count` entries, for a kernel whose highest operation is `last`."""
    entries = [_PROBE_ENTRY.pack(number, number in operations) for number in range(min(count, last + 1))]
    return _PROBE_HEADER.pack(last, len(entries)) + b"".join(entries)


def create(entries: int, params: bytes, operations: Collection[int], opcodes: Collection[int]) -> tuple[int, bytes]:
    """Return a new ring and its completed parameters. Raises OSError.

    It has only these `operations`, which the kernel must know, and these `opcodes` of io_uring_register(2).
    """
    buffer = ctypes.create_string_buffer(with_flags(params, flags_of(params) | _R_DISABLED), PARAMS_SIZE)
    ring = libc.syscall(NR.io_uring_setup, entries, buffer)
    try:
        _restrict(ring, operations, sorted(opcodes))
        libc.syscall(NR.io_uring_register, ring, _ENABLE_RINGS, None, 0)
    except OSError:
        os.close(ring)
        raise
    return ring, buffer.raw


def _restrict(ring: int, operations: Collection[int], opcodes: list[int]) -> None:
    """Register the restrictions. The kernel refuses opcodes that it does not know, so try without the highest ones."""
    rules = [(_ENTRY_FLAGS, _KNOWN_ENTRY_FLAGS), *((_OPERATION, number) for number in operations)]
    for count in range(len(opcodes), 0, -1):
        listed = rules + [(_REGISTER_OPCODE, opcode) for opcode in opcodes[:count]]
        try:
            packed = b"".join(_RESTRICTION.pack(*rule) for rule in listed)
            libc.syscall(NR.io_uring_register, ring, _RESTRICTIONS, packed, len(listed))
            return
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
    raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
