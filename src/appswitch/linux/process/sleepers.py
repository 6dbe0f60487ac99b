"""Finds a process's threads that are blocked on a descriptor. If it is replaced, they keep waiting on the old file."""

from __future__ import annotations

import struct

from appswitch.linux.arch import NUMBERS
from appswitch.linux.process import procfs, procmem

#: A process with more threads is not searched, and longer poll lists are truncated.
MAX_THREADS, MAX_POLLED = 64, 512


def _syscall_numbers(*names: str) -> set[int]:
    return {NUMBERS[name] for name in names if name in NUMBERS}


_READS = _syscall_numbers("read", "readv", "recvfrom", "recvmsg")
_POLLS, _SELECTS = _syscall_numbers("poll", "ppoll"), _syscall_numbers("select", "pselect6")
_POLLFD = struct.Struct("=i4x")


def readers(pid: int, number: int) -> set[int]:
    """Return the threads that are blocked in a read, poll or select on this descriptor, in a multithreaded process."""
    threads = procfs.threads(pid) if procfs.thread_count(pid) <= MAX_THREADS else []
    return {tid for tid in threads if _waits_on(tid, number)} if 1 < len(threads) <= MAX_THREADS else set()


def _waits_on(tid: int, number: int) -> bool:
    try:
        with open(f"/proc/{tid}/syscall", "rb", buffering=0) as file:
            call, arg0, arg1, *_ = file.read(256).split()
        return _call_waits_on(tid, int(call), int(arg0, 16), int(arg1, 16), number)
    except (OSError, ValueError):  # it has exited, or is running
        return False


def _call_waits_on(tid: int, call: int, arg0: int, arg1: int, number: int) -> bool:
    """Return whether a system call with these first two arguments waits on the descriptor `number`."""
    if call in _POLLS:  # poll(fds, nfds, …)
        return (number,) in _POLLFD.iter_unpack(procmem.read(tid, arg0, min(arg1, MAX_POLLED) * _POLLFD.size))
    if call in _SELECTS:  # select(nfds, readfds, …), where readfds is a bitmap or NULL
        return bool(arg1 and number < arg0 and procmem.read(tid, arg1 + number // 8, 1)[0] >> number % 8 & 1)
    return call in _READS and arg0 & 0xFFFFFFFF == number
