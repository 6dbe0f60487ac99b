"""The engine's addresses on a container's device, so that its program can bind them and finds them as its own."""

from __future__ import annotations

import errno
import socket
from collections.abc import Collection

from appswitch.linux import netlink

#: An address and its prefix length.
Prefixed = tuple[str, int]


def update(route: netlink.Requests, index: int, before: Collection[Prefixed], now: Collection[Prefixed]) -> None:
    """Change them on the device with this index. Raises OSError."""
    for address, prefix in before:
        if (address, prefix) not in now:
            _ask(route, netlink.delete_address_message(index, address, prefix))
    for address, prefix in now:
        if (address, prefix) not in before:
            _ask(route, netlink.address_message(index, address, prefix=prefix))
            if ":" in address:
                _ask(route, netlink.local_route_message(index, address))
    if any(":" not in address for address, _ in now):  # the route goes with a device's last address
        _ask(route, netlink.default_route_message(index, socket.AF_INET))


def set_gateway(route: netlink.Requests, index: int, gateway: str) -> None:
    """Show the engine's gateway: scripts find the host by it, and the kernel picks the default source address by it."""
    route.ask(netlink.gateway_message(index, gateway))


def _ask(route: netlink.Requests, message: netlink.Message) -> None:
    try:
        route.ask(message)
    except OSError as error:
        # Done already; or the container has switched IPv6 off.
        if error.errno not in (errno.EEXIST, errno.EADDRNOTAVAIL, errno.EACCES, errno.EOPNOTSUPP):
            raise
