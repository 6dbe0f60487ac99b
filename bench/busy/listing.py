"""Measures how long the kernel takes to list an epoll in /proc, without any switch."""

from __future__ import annotations

import os
import select
import socket
import statistics
import time
from contextlib import ExitStack

from ..harness.procs import Unavailable

_READS = 15


def milliseconds(size: int, samples: int) -> list[float]:
    """Return samples of the time to read the list of an epoll with `size` sockets. Each is a median of some reads."""
    with select.epoll() as epoll, ExitStack() as opened:
        for _ in range(size):
            epoll.register(opened.enter_context(socket.socket()), select.EPOLLIN)
        # The file stays open, as in the switch, so that the kernel need not grow its buffer again.
        file = opened.enter_context(open(f"/proc/self/fdinfo/{epoll.fileno()}", "rb", buffering=0))
        if file.read().count(b"tfd:") != size:
            raise Unavailable("this kernel does not list the sockets of an epoll")
        return [statistics.median(_time_read(file.fileno()) for _ in range(_READS)) for _ in range(samples)]


def _time_read(fd: int) -> float:
    """Time the cheapest read. The kernel writes the whole list even for its first byte."""
    started_at = time.perf_counter()
    os.pread(fd, 1, 0)
    return 1000 * (time.perf_counter() - started_at)
