"""Lets `ss -p`, `lsof -i` and `fuser` find the process of a container's TCP listener.

They match the inodes in /proc/net/tcp with those of each process's descriptors. listen() replaces the program's TCP
socket (the *native* one) by a Unix socket, so the process gets a copy of the native one at a high number. The worker
cannot close that copy. It shuts the socket down with the listener, and lets the port be bound again.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from appswitch.linux.process import procfs
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.inspection.socket_holders import copy_numbers
from appswitch.trap.program import Failure, TrappedProgram

#: The number of free descriptors below the copies. Another thread must not reach the chosen one before it is filled.
_MIN_FREE_BELOW = 512


def free_number(used: Collection[int], limit: int) -> int | None:
    """Return the descriptor number for a copy, in a process that may open `limit` files. None if there is no room."""
    first = copy_numbers(limit).start
    if first - sum(number < first for number in used) < _MIN_FREE_BELOW:
        return None
    return next((number for number in reversed(copy_numbers(limit)) if number not in used), None)


def show(program: TrappedProgram, call: Call, native: int, port: int) -> None:
    """Give the calling process a copy of the native socket, if it has room."""
    with suppress(OSError, Failure):  # the call was interrupted, or its process has exited
        limit = procfs.open_files_limit(call.tid)
        number = free_number(procfs.low_descriptors(call.tid, copy_numbers(limit).stop), limit)
        if number is not None and not procfs.same_socket(call.tid, native):
            program.connection_ports.add(port)
            program.replace(call, native, number, True)
