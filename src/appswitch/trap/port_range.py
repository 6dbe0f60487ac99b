"""Chooses a program's ephemeral ports, within ip_local_port_range (ip(7)) and the socket's IP_LOCAL_PORT_RANGE."""

from __future__ import annotations

import fcntl
import os
import random
import threading
from collections.abc import Iterator
from socket import IPPROTO_IP

from appswitch.linux import libc
from appswitch.linux.capabilities import SIOCGSKNS
from appswitch.linux.sockopt import IP_LOCAL_PORT_RANGE
from appswitch.linux.view import View

#: An open file shows the range of the namespace in which it was opened.
_FILE = "/proc/sys/net/ipv4/ip_local_port_range"
_CLONE_NEWNET = 0x40000000
LOCAL_PORT_RANGE = (IPPROTO_IP, IP_LOCAL_PORT_RANGE)
TRIES = 64


def open_range(socket: int) -> int:
    """Open the range file in the socket's namespace, or else in ours: programs start with the host's range."""
    found: list[int] = []

    def enter() -> None:
        """Open the file from a short-lived thread, so that the worker's own namespace does not change."""
        try:
            place = fcntl.ioctl(socket, SIOCGSKNS)
            try:
                libc.call("setns", place, _CLONE_NEWNET)
            finally:
                os.close(place)
            found.append(os.open(_FILE, os.O_RDONLY | os.O_CLOEXEC))
        except OSError:
            pass

    thread = threading.Thread(target=enter)
    thread.start()
    thread.join()
    return found[0] if found else os.open(_FILE, os.O_RDONLY | os.O_CLOEXEC)


def ports(file: int, sock: View, asked: bool) -> tuple[int, int]:
    """Return the first and last port for this socket. `narrowed` means that IP_LOCAL_PORT_RANGE was set on it."""
    first, last = map(int, os.pread(file, 64, 0).split())
    if asked:
        raw: bytes = sock.getsockopt(*LOCAL_PORT_RANGE, 4)
        lowest, highest = (int.from_bytes(part, "little") for part in (raw[:2], raw[2:]))
        first, last = (lowest if first <= lowest <= last else first), (highest if first <= highest <= last else last)
    return first, last


def some(first: int, last: int) -> Iterator[int]:
    """Yield random ports to try. In a small range, each port is yielded once."""
    if last - first < TRIES:
        yield from random.sample(range(first, last + 1), last + 1 - first)
    else:
        for _ in range(TRIES):
            yield random.randint(first, last)
