"""Wraps timerfd_create(2), a timer as a descriptor. One process can set it while another waits for it to expire."""

import os
import struct
import time

from appswitch.linux.libc import call

_ITIMERSPEC = struct.Struct("qqqq")  # the interval and the first expiry, each in seconds and nanoseconds


def create() -> int:
    """Return a stopped timer on the monotonic clock. It is close-on-exec and non-blocking."""
    return call("timerfd_create", time.CLOCK_MONOTONIC, os.O_CLOEXEC | os.O_NONBLOCK)


def set_timeout(fd: int, seconds: float) -> None:
    """Make the timer expire once after `seconds`, replacing any earlier setting. Zero stops it."""
    whole = int(seconds)
    call("timerfd_settime", fd, 0, _ITIMERSPEC.pack(0, 0, whole, int((seconds - whole) * 1e9)), None)


def has_expired(fd: int) -> bool:
    """Return whether the timer has expired since the last call."""
    try:
        return bool(os.read(fd, 8))
    except BlockingIOError:
        return False  # it was set again, or stopped
