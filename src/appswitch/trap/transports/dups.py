"""A socket that connect() has replaced, and that the program still has elsewhere: by dup(), fork() or SCM_RIGHTS.

`description` is what /proc told of the caller's descriptor before; `ours` is the socket that stands there now.
"""

from __future__ import annotations

import errno
import os

from appswitch.linux import epoll, pidfd, procfs
from appswitch.linux.seccomp import Call
from appswitch.trap.program import TrappedProgram, as_int

_CANCELLED = (errno.ENOENT, errno.ESRCH)


def swap(
    program: TrappedProgram, call: Call, description: bytes, ours: int, registered: list[tuple[int, epoll.Item]]
) -> int:
    """Put a Unix end at the other numbers, too, and return -1. `registered` gets the epolls that it is put into.

    When another process has the old socket, or an epoll where it cannot be replaced, the caller gets it back. A copy
    of it is returned then.
    """
    here = program.group(call.tid)
    replaced = here, as_int(call.a0)  # a tracer may still be at it
    holders = [holder for holder in program.holders(call, procfs.inode(description)) if holder != replaced]
    copies: list[int] = []
    try:
        for pid, number in holders:
            if (pid != here or program.epolls.any) and (old := pidfd.copy_of(pid, number)) >= 0:
                copies.append(old)
                if pid != here or not _register(program.epolls.movable(call, number, old), ours, registered):
                    program.replace(call, old, as_int(call.a0), bool(procfs.open_flags(description) & os.O_CLOEXEC))
                    return copies.pop()
        for pid, number in holders:
            if pid == here:
                program.replace(call, ours, number, bool(program.status_flags(call, number) & os.O_CLOEXEC))
        for place, item in registered if copies else ():
            epoll.take(place, item.number, copies[0])  # should it live on, in a queue, it must not report
    except OSError as error:
        # cancelled: what the caller has now cannot be undone, so let that be connected
        if error.errno not in _CANCELLED:
            raise
    finally:
        for old in copies:
            os.close(old)
    return -1


def _register(found: list[tuple[int, epoll.Item]] | None, ours: int, registered: list[tuple[int, epoll.Item]]) -> bool:
    """Have `ours` in the epolls that have the caller's socket under a dup's number; False if that cannot be."""
    if found is None:
        return False
    there = {item.number for _, item in registered}
    for place, item in found:
        if item.number in there:
            os.close(place)
        else:
            epoll.put(place, item, ours)
            registered.append((place, item))
    return True


def exchange(program: TrappedProgram, call: Call, description: bytes, ours: int) -> None:
    """Put a TCP socket of the host's at the other numbers of the caller's process, and in their place in its epolls."""
    try:
        for number in procfs.descriptors_of_kind(call.tid, f"socket:[{procfs.inode(description)}]"):
            if number == as_int(call.a0):
                continue  # a tracer is still replacing it
            old = program.copy(call, number)
            try:
                program.replace(call, ours, number, bool(program.status_flags(call, number) & os.O_CLOEXEC))
                program.epolls.move(call, number, old, ours)
            finally:
                os.close(old)
    except OSError as error:
        # cancelled: what the caller has now cannot be undone
        if error.errno not in _CANCELLED:
            raise
