"""Which threads are asleep on a descriptor. They stay with that open file, even if another takes the number."""

from __future__ import annotations

import struct

from appswitch.linux import procfs, procmem
from appswitch.linux.arch import NUMBERS

#: A process with more threads is not searched, and longer poll lists are not read to their end.
MAX_THREADS, MAX_POLLED = 64, 512


def _numbers(*names: str) -> set[int]:
    return {NUMBERS[name] for name in names if name in NUMBERS}


_READS = _numbers("read", "readv", "recvfrom", "recvmsg")
_POLLS, _SELECTS = _numbers("poll", "ppoll"), _numbers("select", "pselect6")
_POLLFD = struct.Struct("=i4x")


def readers(pid: int, number: int) -> set[int]:
    """The threads of a process with several that are asleep in a read, poll or select on this descriptor."""
    threads = procfs.threads(pid)
    return {tid for tid in threads if _waits_on(tid, number)} if 1 < len(threads) <= MAX_THREADS else set()


def _waits_on(tid: int, number: int) -> bool:
    try:
        with open(f"/proc/{tid}/syscall", "rb", buffering=0) as file:
            call, first, second, *_ = file.read(256).split()
        return _names(tid, int(call), int(first, 16), int(second, 16), number)
    except (OSError, ValueError):  # it has ended, or is running
        return False


def _names(tid: int, call: int, first: int, second: int, number: int) -> bool:
    """Whether a system call with these first two arguments reads the descriptor."""
    if call in _POLLS:
        return (number,) in _POLLFD.iter_unpack(procmem.read(tid, first, min(second, MAX_POLLED) * _POLLFD.size))
    if call in _SELECTS:
        return bool(second and number < first and procmem.read(tid, second + number // 8, 1)[0] >> number % 8 & 1)
    return call in _READS and first & 0xFFFFFFFF == number
