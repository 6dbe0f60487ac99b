"""Inspects threads of other processes that sleep in a system call: whether they have run, and what awaits them."""

import os
import time
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux.process import procfs

#: The state of a thread that at most SIGKILL can wake, and that of a stopped process's threads.
UNINTERRUPTIBLE, STOPPED = b"D", b"T"
_CPUCLOCK_SCHED = 2
#: The state is within this many bytes of /proc/PID/stat.
_STAT_HEAD_SIZE = 128


def processor_time(pid: int) -> int:
    """Return the nanoseconds for which a process's threads have run (clock_getcpuclockid(3)), or -1 if it is gone."""
    try:
        return time.clock_gettime_ns(~pid << 3 | _CPUCLOCK_SCHED)
    except OSError:
        return -1


def state(pid: int, tid: int) -> bytes:
    """Return the letter of a thread's state. Raises OSError if it has exited."""
    fd = os.open(f"/proc/{pid}/task/{tid}/stat", os.O_RDONLY | os.O_CLOEXEC)  # /proc/TID/stat sums up all threads
    try:
        return os.read(fd, _STAT_HEAD_SIZE).rpartition(b") ")[2][:1]
    finally:
        os.close(fd)


def is_being_stopped(pid: int, tid: int) -> bool:
    """Return whether another thread shows that a signal has stopped the process. Raises OSError if it has exited."""
    with os.scandir(f"/proc/{pid}/task") as threads:
        other = next((number for thread in threads if (number := int(thread.name)) != tid), 0)
    with suppress(OSError):
        return bool(other) and state(pid, other) == STOPPED
    return False


class Pending(NamedTuple):
    """What awaits a thread. The masks have the signals that it does not block, for itself and for any thread."""

    own: int
    shared: int
    tracer: int
    thread_count: int


def pending(tid: int) -> Pending:
    """Return what awaits a thread. Raises OSError if it has exited."""
    status = procfs.status(tid)
    own, shared, blocked = (int(status[name], 16) for name in ("SigPnd", "ShdPnd", "SigBlk"))
    return Pending(own & ~blocked, shared & ~blocked, int(status["TracerPid"]), int(status["Threads"]))
