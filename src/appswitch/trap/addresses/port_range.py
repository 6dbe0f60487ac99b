"""Chooses the ephemeral ports that programs bind.

They are within ip_local_port_range (ip(7)) and the socket's IP_LOCAL_PORT_RANGE.
"""

import fcntl
import os
import random
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import filterfalse
from socket import IPPROTO_IP

from appswitch.linux import libc
from appswitch.linux.process.capabilities import SIOCGSKNS
from appswitch.linux.sockets.sockopt import IP_LOCAL_PORT_RANGE
from appswitch.linux.sockets.view import View

#: An open file shows the range of the namespace in which it was opened.
_RANGE_FILE = "/proc/sys/net/ipv4/ip_local_port_range"
#: The ports that are tried for one bind(), which then fails with EADDRINUSE. The first ones are not recently used.
_MAX_TRIES, _FIRST_TRIES = 1024, 64


def open_range(socket_fd: int) -> int:
    """Open the range file in the socket's namespace, or else in ours: programs start with the host's range."""
    opened: list[int] = []

    def enter() -> None:
        """Open the file from a short-lived thread, so that the worker's own namespace does not change."""
        with suppress(OSError):
            with libc.closing_fd(fcntl.ioctl(socket_fd, SIOCGSKNS)) as namespace:
                os.setns(namespace, os.CLONE_NEWNET)
            opened.append(os.open(_RANGE_FILE, os.O_RDONLY | os.O_CLOEXEC))

    thread = threading.Thread(target=enter)
    thread.start()
    thread.join()
    return opened[0] if opened else os.open(_RANGE_FILE, os.O_RDONLY | os.O_CLOEXEC)


def namespace_bounds(file: int) -> tuple[int, int]:
    """Return the first and last port of a namespace. `file` is from `open_range`."""
    first, last = map(int, os.pread(file, 64, 0).split())
    return first, last


def bounds(file: int, sock: View) -> tuple[int, int]:
    """Return the first and last port for a socket. `file` is from `open_range`."""
    first, last = namespace_bounds(file)
    try:
        raw: bytes = sock.getsockopt(IPPROTO_IP, IP_LOCAL_PORT_RANGE, 4)
    except OSError:  # before Linux 6.3
        return first, last
    lowest, highest = (int.from_bytes(part, "little") for part in (raw[:2], raw[2:]))
    return (lowest if first <= lowest <= last else first), (highest if first <= highest <= last else last)


def candidates(first: int, last: int, is_recent: Callable[[int], bool]) -> Iterator[int]:
    """Yield random ports to try. Recently used ones come only after others. Of a small range, every port comes."""
    ports = range(first, last + 1)
    yield from filterfalse(is_recent, (random.choice(ports) for _ in range(_FIRST_TRIES)))
    yield from random.sample(ports, min(len(ports), _MAX_TRIES))
