"""Finds a process's threads that are blocked on a descriptor. If it is replaced, they keep waiting on the old file."""

import os
import signal
import struct
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux import libc
from appswitch.linux.arch import NUMBERS
from appswitch.linux.process import procfs, procmem

#: A process with more threads is not searched, and longer poll lists are truncated.
MAX_THREADS, MAX_POLLED = 64, 512


def _syscall_numbers(*names: str) -> set[int]:
    return {NUMBERS[name] for name in names if name in NUMBERS}


_READS = _syscall_numbers("read", "readv", "recvfrom", "recvmsg")
_TRANSFERS = _READS | _syscall_numbers("recvmmsg", "write", "writev", "sendto", "sendmsg", "sendmmsg", "sendfile")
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
    except OSError, ValueError:  # it has exited, or is running
        return False


def _call_waits_on(tid: int, call: int, arg0: int, arg1: int, number: int) -> bool:
    """Return whether a system call with these first two arguments waits on the descriptor `number`."""
    if call in _POLLS:  # poll(fds, nfds, …)
        return (number,) in _POLLFD.iter_unpack(procmem.read(tid, arg0, min(arg1, MAX_POLLED) * _POLLFD.size))
    if call in _SELECTS:  # select(nfds, readfds, …), where readfds is a bitmap or NULL
        return bool(arg1 and number < arg0 and procmem.read(tid, arg1 + number // 8, 1)[0] >> number % 8 & 1)
    return call in _READS and arg0 & 0xFFFFFFFF == number


class SocketUsers(NamedTuple):
    """The threads that are `blocked` in a read or write on a socket, and those whose call is `unknown`, as they run."""

    blocked: list[int]
    unknown: list[int]


def users_of(pid: int, inode: int, except_thread: int) -> SocketUsers:
    """Return the threads of a process that may be reading or writing at a descriptor of the socket with this inode."""
    users = SocketUsers([], [])
    for tid in set(procfs.threads(pid)) - {except_thread}:
        call, *arguments = procfs.read_text(f"/proc/{tid}/syscall").split() or [""]
        if not arguments:
            users.unknown.append(tid)
        elif any(_is_socket(tid, number, inode) for number in _transfer_descriptors(int(call), arguments)):
            users.blocked.append(tid)
    return users


def _transfer_descriptors(call: int, arguments: list[str]) -> list[int]:
    """Return the descriptors on which a system call reads or writes, given its arguments in hexadecimal."""
    numbers = [int(argument, 16) & 0xFFFFFFFF for argument in arguments]
    if call == NUMBERS["splice"]:
        return [numbers[0], numbers[2]]
    return numbers[:1] if call in _TRANSFERS else []


def _is_socket(tid: int, number: int, inode: int) -> bool:
    try:
        return os.readlink(f"/proc/{tid}/fd/{number}") == f"socket:[{inode}]"
    except OSError:
        return False


def wake_traced(pid: int, tid: int) -> bool:
    """Make a thread that has a tracer restart its call. Return False if it has none, or blocks the signal for that.

    SIGURG is ignored by default, but a traced thread leaves its call even for an ignored signal.
    """
    with suppress(KeyError, ProcessLookupError):  # it has exited
        lines = (line.partition(":") for line in procfs.read_text(f"/proc/{tid}/status").split("\n"))
        status = {name: value for name, _, value in lines}
        if not int(status["TracerPid"]) or int(status["SigBlk"], 16) >> signal.SIGURG - 1 & 1:
            return False
        libc.syscall(NUMBERS["tgkill"], pid, tid, signal.SIGURG)
    return True
