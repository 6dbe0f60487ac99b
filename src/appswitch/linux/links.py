"""Chooses the interface through which link-local IPv6 addresses are reached (sin6_scope_id in ipv6(7))."""

from __future__ import annotations

import errno
import os
import socket

_ROUTES = "/proc/net/ipv6_route"


def scope(address: bytes) -> int:
    """Return the scope ID for a packed address, or 0 if it needs none. Raises OSError if no interface can reach it."""
    if address[0] != 0xFE or address[1] & 0xC0 != 0x80 or len(address) != 16:
        return 0
    name = _link_local_interface()
    if name is None:
        raise OSError(errno.ENETUNREACH, os.strerror(errno.ENETUNREACH))
    return socket.if_nametoindex(name)


def _link_local_interface() -> str | None:
    """Return an interface with a link-local route, preferably that of the default route, or None."""
    try:
        with open(_ROUTES) as file:
            routes = [line.split() for line in file]
    except FileNotFoundError:
        return None  # a kernel without IPv6
    names = [fields[9] for fields in routes if fields[0].startswith("fe80") and fields[1] == "40"]
    default = [fields[9] for fields in routes if fields[1] == "00" and fields[9] in names]
    return next(iter(default + names), None)
