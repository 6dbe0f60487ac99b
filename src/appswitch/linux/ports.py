"""Binding to a port of a range, and which ports need a privilege."""

from __future__ import annotations

import errno
import random
import socket

#: Errors that another port may not have: it is taken, or for root alone.
_THIS_PORT = (errno.EADDRINUSE, errno.EACCES)
#: Shows the network namespace of whoever opens it.
FIRST_UNPRIVILEGED = "/proc/sys/net/ipv4/ip_unprivileged_port_start"


def first_unprivileged() -> int:
    """Ports below it take CAP_NET_BIND_SERVICE."""
    with open(FIRST_UNPRIVILEGED, encoding="ascii") as file:
        return int(file.read())


def bind_in(sock: socket.socket, address: str, port_range: tuple[int, int] | None) -> None:
    """To the first free port at or after a random one of the range, both ends included; None: to any. OSError."""
    if port_range is None:
        sock.bind((address, 0))
        return
    low, high = port_range
    count = high - low + 1
    start = random.randrange(count)
    for step in range(count):
        try:
            sock.bind((address, low + (start + step) % count))
            return
        except OSError as error:
            if error.errno not in _THIS_PORT or step == count - 1:
                raise
