"""Replaces the duplicates of a socket that connect() has replaced, which come from dup(), fork() or SCM_RIGHTS.

`description` is the fdinfo of the caller's descriptor before the replacement, and `ours` is the new socket. A *tracer*
serves a program by ptrace instead of seccomp, and replaces its descriptors with a delay.
"""

import errno
import os

from appswitch.linux.process import epoll, pidfd, procfs
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.program import TrappedProgram, as_int

_CANCELLED = (errno.ENOENT, errno.ESRCH)


def swap(
    program: TrappedProgram, call: Call, description: bytes, ours: int, registered: list[tuple[int, epoll.EpollItem]]
) -> int:
    """Install `ours` at the duplicates' numbers too, add the updated epolls to `registered`, and return -1.

    If another process has the old socket, or an epoll cannot be updated, restore the old socket and return a copy.
    """
    caller_pid = program.group(call.tid)
    replaced = caller_pid, as_int(call.a0)  # a tracer may not have replaced this one yet
    # The (pid, descriptor number) of every other reference to the old socket.
    holders = [holder for holder in program.holders(call, procfs.inode(description)) if holder != replaced]
    copies: list[int] = []
    try:
        for pid, number in holders:
            if (pid != caller_pid or program.epolls.any) and (old := pidfd.copy_of(pid, number)) >= 0:
                copies.append(old)
                if pid != caller_pid or not _register(program.epolls.movable(call, number, old), ours, registered):
                    program.replace(call, old, as_int(call.a0), bool(procfs.open_flags(description) & os.O_CLOEXEC))
                    return copies.pop()
        for pid, number in holders:
            if pid == caller_pid:
                program.replace(call, ours, number, bool(program.status_flags(call, number) & os.O_CLOEXEC))
        for epoll_fd, item in registered if copies else ():
            # The old socket may survive in a queue, and must not report events.
            epoll.take(epoll_fd, item.number, copies[0])
    except OSError as error:
        # The call was cancelled. The replacement cannot be undone, so the new socket gets connected.
        if error.errno not in _CANCELLED:
            raise
    finally:
        for old in copies:
            os.close(old)
    return -1


def _register(
    registrations: list[tuple[int, epoll.EpollItem]] | None, ours: int, registered: list[tuple[int, epoll.EpollItem]]
) -> bool:
    """Add `ours` to the epolls that have the old socket under a duplicate's number. Returns False if it cannot."""
    if registrations is None:
        return False
    done = {item.number for _, item in registered}
    for epoll_fd, item in registrations:
        if item.number in done:
            os.close(epoll_fd)
        else:
            epoll.put(epoll_fd, item, ours)
            registered.append((epoll_fd, item))
    return True


def exchange(program: TrappedProgram, call: Call, description: bytes, ours: int) -> None:
    """Install a TCP socket at the duplicates' numbers in the calling process, and in its epolls."""
    try:
        for number in program.descriptors_of(call, procfs.inode(description)):
            if number == as_int(call.a0):
                continue  # a tracer is still replacing it
            old = program.copy(call, number)
            try:
                program.replace(call, ours, number, bool(program.status_flags(call, number) & os.O_CLOEXEC))
                program.epolls.move(call, number, old, ours)
            finally:
                os.close(old)
    except OSError as error:
        # The call was cancelled, and the replacement cannot be undone.
        if error.errno not in _CANCELLED:
            raise
