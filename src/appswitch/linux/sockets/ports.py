"""Binds a socket to a port within a range, and finds which ports are privileged or taken."""

import errno
import random
import socket

#: Errors after which another port may work: this one is in use, or privileged.
_PORT_SPECIFIC_ERRORS = (errno.EADDRINUSE, errno.EACCES)
#: This file shows the value for the network namespace of the process that opens it.
FIRST_UNPRIVILEGED = "/proc/sys/net/ipv4/ip_unprivileged_port_start"


def first_unprivileged() -> int:
    """Return the lowest port that can be bound without CAP_NET_BIND_SERVICE."""
    with open(FIRST_UNPRIVILEGED, encoding="ascii") as file:
        return int(file.read())


def is_taken_on_loopback(port: int) -> bool:
    """Return whether a socket of this namespace has a TCP port at 127.0.0.1 or ::1, even one of a closed connection."""
    for family, address in ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")):
        try:
            with socket.socket(family) as probe:
                probe.bind((address, port))
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return True
    return False


def bind_in(sock: socket.socket, address: str, port_range: tuple[int, int] | None) -> None:
    """Bind to a free port of the inclusive range, starting at a random one. None means any port. Raises OSError."""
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
            if error.errno not in _PORT_SPECIFIC_ERRORS or step == count - 1:
                raise
