"""Lets `ss -p`, `lsof -i` and `fuser` find the process of a program's TCP listener.

They match the inodes in /proc/net/tcp with those of each process's descriptors. listen() replaces the program's TCP
socket (the *native* one) by a Unix socket, so the process gets a copy of the native one at a high number. The worker
cannot close that copy. It shuts the socket down with the listener, and lets the port be bound again.

A forked child keeps the copy, and exec closes it. The process's next listener takes the number of a closed one's copy,
so copies do not pile up. Beyond 32 open listeners, the tools cannot name the process of a further one.

A port that the kernel chose gets no copy, because test suites would report it as a leak. Nor does a process with fewer
than 512 free descriptor numbers below the copies' range.
"""

import os
import socket
from collections.abc import Collection
from contextlib import suppress

from appswitch.linux import libc
from appswitch.linux.isolation import landlock
from appswitch.linux.process import pidfd, procfs
from appswitch.linux.sockets.view import view
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.inspection.socket_descriptors import Descriptor, copy_numbers
from appswitch.trap.program import Failure, TrappedProgram
from appswitch.trap.sockets import release_port

#: The number of free descriptors below the copies. Another thread must not reach the chosen one before it is filled.
_MIN_FREE_BELOW = 512


def free_number(used: Collection[int], limit: int) -> int | None:
    """Return the descriptor number for a copy, in a process that may open `limit` files. None if there is no room."""
    first = copy_numbers(limit).start
    if first - sum(number < first for number in used) < _MIN_FREE_BELOW:
        return None
    return next((number for number in reversed(copy_numbers(limit)) if number not in used), None)


def can_inspect_switch(program: TrappedProgram) -> bool:
    """Return whether a program's tools can read the descriptors of the switch's processes, and so would name those too.

    Otherwise its user, its container or its Landlock domain prevents that.
    """
    return program.identity.uid == 0 and program.container is None and not landlock.is_available(landlock.NETWORK_ABI)


def show(program: TrappedProgram, call: Call, native: int, port: int) -> None:
    """Give the calling process a copy of the native socket, if it has room."""
    with suppress(OSError, Failure):  # the call was interrupted, or its process has exited
        limit = procfs.open_files_limit(call.tid)
        numbers = copy_numbers(limit)
        if os.path.lexists(f"/proc/{call.tid}/fd/{numbers.start}"):  # this spares a large process the listing
            return
        used = procfs.low_descriptors(call.tid, numbers.stop)
        inode = os.fstat(native).st_ino
        has_copy = any(Descriptor(call.tid, number).has(inode) for number in used.intersection(numbers))
        if has_copy:
            return
        leftovers = (number for number in used.intersection(numbers) if _is_leftover(program, call.tid, number))
        if (number := max(leftovers, default=None) or free_number(used, limit)) is not None:
            program.connection_ports.add(port)
            program.replace(call, native, number, True)
            program.listener_copies[number, inode] = None


def _is_leftover(program: TrappedProgram, tid: int, number: int) -> bool:
    """Return whether a thread's descriptor is a copy that `show` has put there, and whose listener has closed."""
    if (copy := pidfd.copy_of(tid, number)) < 0:
        return False
    with libc.closing_fd(copy):
        is_ours = (number, os.fstat(copy).st_ino) in program.listener_copies
        return is_ours and not view(copy).getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)


def hide(native: int) -> None:
    """Make the copies of a native socket harmless: tools no longer list them, and their port can be bound again."""
    release_port(native)
    with suppress(OSError):  # it does not listen
        view(native).shutdown(socket.SHUT_RDWR)
