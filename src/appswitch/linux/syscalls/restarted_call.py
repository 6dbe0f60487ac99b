"""Tells whether the kernel has restarted a thread's system call after a signal handler, from the thread's stack.

The handler's frame (sigreturn(2)) is then still below the stack pointer. It has that stack pointer, followed by the
address of the system call instruction. A handler on an alternate stack leaves no such trace.
"""

import mmap
import struct
from contextlib import suppress

from appswitch.linux import arch
from appswitch.linux.process import procmem
from appswitch.linux.syscalls.registers import INSTRUCTION_SIZE

#: A frame with the largest vector registers fits into this many bytes.
_MAX_FRAME_SIZE = 16384
_CHUNK_SIZE = min(mmap.PAGESIZE, 4096)
#: On x86-64 a frame ends with FP_XSTATE_MAGIC2, just below the red zone. Later function calls overwrite that first.
_END_MARK = b"" if arch.MACHINE == "aarch64" else struct.pack("=I", 0x46505845)
_END_DISTANCE = 128 + 64 + len(_END_MARK)


def was_restarted(tid: int, *, or_retried: bool = False) -> bool | None:
    """Return whether the call in which a thread waits was restarted, or None if the thread is not asleep yet.

    With `or_retried`, it also counts if the call has failed with EINTR, and the program has repeated it at once.
    """
    try:
        with open(f"/proc/{tid}/syscall", "rb") as file:
            fields = file.read().split()
    except OSError:
        return False
    if fields == [b"running"]:
        return None
    stack_pointer = int(fields[-2], 16)
    instruction = int(fields[-1], 16) - INSTRUCTION_SIZE
    stack = _read_below(tid, stack_pointer)
    addresses = (instruction, instruction + INSTRUCTION_SIZE) if or_retried else (instruction,)
    has_frame = any(struct.pack("=Qq", stack_pointer, address) in stack for address in addresses)
    return has_frame and _END_MARK in stack[-_END_DISTANCE:]


def _read_below(tid: int, address: int) -> bytes:
    """Return the memory that a frame could occupy below an address, as far as it is mapped."""
    data = b""
    with suppress(OSError):
        while address and len(data) < _MAX_FRAME_SIZE:
            size = address % _CHUNK_SIZE or _CHUNK_SIZE
            address -= size
            data = procmem.read(tid, address, size) + data
    return data
