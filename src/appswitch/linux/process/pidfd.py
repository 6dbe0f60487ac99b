"""Opens pidfds for threads (pidfd_open(2)), and duplicates other processes' descriptors (pidfd_getfd(2))."""

import ctypes
import errno
import os
import threading

from appswitch.linux import features
from appswitch.linux.arch import NR
from appswitch.linux.libc import last_error, libc
from appswitch.linux.process import closing

_THREAD = os.O_EXCL  # PIDFD_THREAD, Linux 6.9
_syscall = libc.syscall
#: The cached result of `supports_thread_pidfds`.
_has_thread_pidfds: bool | None = None


def open_thread(tid: int) -> int:
    """Return a pidfd for the thread, or for its process before Linux 6.9, which has no pidfds for threads."""
    global _has_thread_pidfds
    if _has_thread_pidfds is None:
        _has_thread_pidfds = supports_thread_pidfds()
    fd = _syscall(NR.pidfd_open, tid, _THREAD) if _has_thread_pidfds else _syscall(NR.pidfd_open, thread_group(tid), 0)
    if fd < 0:
        raise last_error()
    return int(fd)


def supports_thread_pidfds() -> bool:
    if features.left_out(features.PIDFD_THREAD):
        return False
    fd = _syscall(NR.pidfd_open, threading.get_native_id(), _THREAD)
    if fd < 0:
        return ctypes.get_errno() != errno.EINVAL
    os.close(fd)
    return True


def copy_descriptor(pidfd: int, number: int) -> int:
    """Return a close-on-exec duplicate of the process's descriptor `number`. Raises OSError (EBADF, ESRCH, EPERM)."""
    fd = _syscall(NR.pidfd_getfd, pidfd, number, 0)
    if fd < 0:
        raise last_error()
    return int(fd)


def thread_group(tid: int) -> int:
    """Return the ID of the process that a thread belongs to (Tgid in proc_pid_status(5))."""
    with open(f"/proc/{tid}/status", "rb") as file:
        for line in file:
            if line.startswith(b"Tgid:"):
                return int(line[5:])
    raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH))


def copy_of(pid: int, number: int) -> int:
    """Like `copy_of_any`, but return /dev/null in place of a file whose file system may hang (`closing`)."""
    try:
        return copy if (copy := copy_of_any(pid, number)) < 0 else closing.harmless_copy(copy)
    except OSError:
        return -1


def copy_of_any(pid: int, number: int) -> int:
    """Return a duplicate of another process's descriptor `number`, or -1 on failure. Closing it may block."""
    try:
        handle = open_thread(pid)
        try:
            return copy_descriptor(handle, number)
        finally:
            os.close(handle)
    except OSError:
        return -1
