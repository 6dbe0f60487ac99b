"""Assigns the addresses that a container got from its engine (Docker, Podman) to the device in its own namespace.

The container's program can then bind them, and sees them as its own.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Collection

from appswitch.linux import netlink

#: An address and its prefix length.
AddressWithPrefix = tuple[str, int]


def update(
    route: netlink.Requests, index: int, old: Collection[AddressWithPrefix], new: Collection[AddressWithPrefix]
) -> None:
    """Change the addresses of the device with this index from `old` to `new`. Raises OSError."""
    for address, prefix in old:
        if (address, prefix) not in new:
            _apply(route, netlink.delete_address_message(index, address, prefix))
    for address, prefix in new:
        if (address, prefix) not in old:
            _apply(route, netlink.address_message(index, address, prefix=prefix))
            if ":" in address:
                _apply(route, netlink.local_route_message(index, address))
    if any(":" not in address for address, _ in new):  # the kernel deletes the route with a device's last address
        _apply(route, netlink.default_route_message(index, socket.AF_INET))


def set_gateway(route: netlink.Requests, index: int, gateway: str) -> None:
    """Set the engine's gateway. Scripts use it to find the host, and the kernel to pick the default source address."""
    route.ask(netlink.gateway_message(index, gateway))


def _apply(route: netlink.Requests, message: netlink.Message) -> None:
    try:
        route.ask(message)
    except OSError as error:
        # The change was already made, or the container has disabled IPv6.
        if error.errno not in (errno.EEXIST, errno.EADDRNOTAVAIL, errno.EACCES, errno.EOPNOTSUPP):
            raise
