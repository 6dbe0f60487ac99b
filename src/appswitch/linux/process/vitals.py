"""Finds out whether a process can work: whether it is stopped, and whether it can open more descriptors."""

import errno
import os
import time

from appswitch.linux.process import procfs

#: Seconds between two checks for free descriptors.
_POLL_INTERVAL = 0.1


def is_stopped(pid: int) -> bool:
    """Return whether a signal has stopped the process. The brief stops under strace(1) do not count."""
    return "\nState:\tT" in procfs.read_text(f"/proc/{pid}/status")


def is_shortage(error: BaseException | None) -> bool:
    """Return whether an error means that the process or the host has run out of descriptors."""
    return isinstance(error, OSError) and error.errno in (errno.EMFILE, errno.ENFILE)


def can_open(count: int) -> bool:
    """Return whether this process can open `count` more descriptors, by trying it."""
    opened = []
    try:
        for _ in range(count):
            opened.append(os.eventfd(0))
    except OSError as error:
        return not is_shortage(error)
    finally:
        for fd in opened:
            os.close(fd)
    return True


def wait_until_can_open(count: int) -> None:
    """Block until `count` more descriptors can be opened. This suits a process that could free none by working."""
    while not can_open(count):
        time.sleep(_POLL_INTERVAL)


def could_open(pid: int, count: int) -> bool:
    """Return whether another process has room for `count` more descriptors. It has if it cannot be inspected."""
    limit = procfs.open_files_limit(pid)
    try:
        return not limit or limit - sum(fd < limit for fd in procfs.descriptors(pid)) >= count
    except OSError:
        return True
