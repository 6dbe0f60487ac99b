"""Chooses the ephemeral ports that programs bind.

They are within ip_local_port_range (ip(7)) and the socket's IP_LOCAL_PORT_RANGE.
"""

from __future__ import annotations

import fcntl
import os
import random
import threading
from collections.abc import Iterator
from contextlib import suppress
from socket import IPPROTO_IP

from appswitch.linux import libc
from appswitch.linux.isolation.namespace import CLONE_NEWNET
from appswitch.linux.process.capabilities import SIOCGSKNS
from appswitch.linux.sockets.sockopt import IP_LOCAL_PORT_RANGE
from appswitch.linux.sockets.view import View

#: An open file shows the range of the namespace in which it was opened.
_RANGE_FILE = "/proc/sys/net/ipv4/ip_local_port_range"
LOCAL_PORT_RANGE = (IPPROTO_IP, IP_LOCAL_PORT_RANGE)
MAX_TRIES = 64


def open_range(socket_fd: int) -> int:
    """Open the range file in the socket's namespace, or else in ours: programs start with the host's range."""
    opened: list[int] = []

    def enter() -> None:
        """Open the file from a short-lived thread, so that the worker's own namespace does not change."""
        with suppress(OSError):
            with libc.closing_fd(fcntl.ioctl(socket_fd, SIOCGSKNS)) as namespace:
                libc.call("setns", namespace, CLONE_NEWNET)
            opened.append(os.open(_RANGE_FILE, os.O_RDONLY | os.O_CLOEXEC))

    thread = threading.Thread(target=enter)
    thread.start()
    thread.join()
    return opened[0] if opened else os.open(_RANGE_FILE, os.O_RDONLY | os.O_CLOEXEC)


def namespace_bounds(file: int) -> tuple[int, int]:
    """Return the first and last port of a namespace. `file` is from `open_range`."""
    first, last = map(int, os.pread(file, 64, 0).split())
    return first, last


def bounds(file: int, sock: View, narrowed: bool) -> tuple[int, int]:
    """Return the first and last port. `file` is from `open_range`; `narrowed` says that IP_LOCAL_PORT_RANGE is set."""
    first, last = namespace_bounds(file)
    if narrowed:
        raw: bytes = sock.getsockopt(*LOCAL_PORT_RANGE, 4)
        lowest, highest = (int.from_bytes(part, "little") for part in (raw[:2], raw[2:]))
        return (lowest if first <= lowest <= last else first), (highest if first <= highest <= last else last)
    return first, last


def candidates(first: int, last: int) -> Iterator[int]:
    """Yield random ports to try. In a small range, each port is yielded once."""
    if last - first < MAX_TRIES:
        yield from random.sample(range(first, last + 1), last + 1 - first)
    else:
        for _ in range(MAX_TRIES):
            yield random.randint(first, last)
