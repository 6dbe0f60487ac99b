"""Finds out which ports a Landlock ruleset allows, by trying it: the kernel cannot list a ruleset's rules."""

import errno
import os
import socket
from collections.abc import Callable, Collection

from appswitch.linux.isolation import landlock
from appswitch.linux.process.threads import call_in_thread

KNOWN_RIGHTS = (
    landlock.ACCESS_NET_BIND_TCP
    | landlock.ACCESS_NET_CONNECT_TCP
    | landlock.ACCESS_NET_BIND_UDP
    | landlock.ACCESS_NET_CONNECT_SEND_UDP
)
#: bind() refuses an address that the host lacks before it can refuse a low port, which also gives EACCES.
_RESERVED_ADDRESS = "240.0.0.1"


def has_unknown_rights(network_rights: int) -> bool:
    """Return whether the kernel accepts these rights, and some are newer than `KNOWN_RIGHTS`."""
    if not network_rights & ~KNOWN_RIGHTS:
        return False
    try:
        os.close(landlock.create_ruleset(network=network_rights))
    except OSError as error:
        return error.errno not in (errno.EINVAL, errno.E2BIG, errno.ENOSYS, errno.EOPNOTSUPP)
    return True


def allowed_ports(ruleset: int, ports: Collection[int], listener: socket.socket) -> dict[int, frozenset[int]]:
    """Return, for each known right, those of `ports` that a ruleset allows. Raises OSError.

    The result is empty for an invalid ruleset. A new thread applies it, and makes the calls on `listener`, a listening
    TCP socket, and on a bound UDP socket. The kernel asks Landlock first. Nothing is sent, and no such port is bound.
    """
    address = listener.getsockname()[0]
    calls: dict[int, Callable[[int], None]] = {
        landlock.ACCESS_NET_BIND_TCP: lambda port: listener.bind((address, port)),
        landlock.ACCESS_NET_CONNECT_TCP: lambda port: listener.connect((address, port)),
        landlock.ACCESS_NET_BIND_UDP: lambda port: udp.bind((_RESERVED_ADDRESS, port)),
        landlock.ACCESS_NET_CONNECT_SEND_UDP: lambda port: udp.connect(("127.0.0.1", port)),
    }

    def try_ports() -> dict[int, frozenset[int]]:
        try:
            landlock.enforce(ruleset, audit=False)
        except OSError as error:
            if error.errno in (errno.EBADFD, errno.EPERM, errno.ENOSYS, errno.EOPNOTSUPP):
                return {}
            raise
        return {right: frozenset(port for port in ports if _is_allowed(call, port)) for right, call in calls.items()}

    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.bind(("", 0))  # otherwise connect() would also need the right to bind
        return call_in_thread(try_ports)


def _is_allowed(call: Callable[[int], None], port: int) -> bool:
    try:
        call(port)
    except OSError as error:
        return error.errno != errno.EACCES
    return True
