"""Chooses which of this host's real addresses the other hosts of the cluster use to reach it."""

import ipaddress
import socket
from collections.abc import Iterable, Sequence

from appswitch.linux.network.addresses import InterfaceAddress
from appswitch.model.secure.tunnel import DEVICE_PREFIX

_ANY_PORT = 9  # only for a route lookup; nothing is sent


class NoAddress(Exception):
    """No suitable address exists. The message tells the user why, and what to do."""


def is_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def can_be_reached(text: str) -> bool:
    """Return whether other hosts could use an address: it is no wildcard, multicast, broadcast or scoped one."""
    address = ipaddress.ip_address(text)
    return not (address.is_unspecified or address.is_multicast or "%" in text or text == "255.255.255.255")


def choose(wanted: str, assigned: Sequence[InterfaceAddress], current: str = "") -> str:
    """Return the assigned address that `wanted`, an interface name or an address, selects, or raise NoAddress.

    IPv4 is preferred. `current`, the address in use, is kept while it exists. Its replacement must be of the same
    family, because the gossip's sockets are.
    """
    choices = [item for item in assigned if not item.interface.startswith(DEVICE_PREFIX)]
    if is_address(wanted):
        text = str(ipaddress.ip_address(wanted))
        if any(item.address == text for item in assigned):
            return text
        available = ", ".join(item.address for item in choices if not item.link_local and item.interface != "lo")
        raise NoAddress(f"this host has no address {wanted}: choose one that it has ({available or 'it has none'})")
    on_interface = [item for item in assigned if item.interface == wanted]
    if not on_interface:
        names = ", ".join(dict.fromkeys(item.interface for item in choices)) or "none"
        raise NoAddress(f"there is no interface {wanted} with an address: bring it up, or choose one of {names}")
    routable = [item for item in on_interface if not item.link_local]
    usable = [item for item in routable if not current or (":" in item.address) == (":" in current)]
    if not usable:
        what = "other than link-local ones" if not current else f"of the family of {current}"
        raise NoAddress(f"the interface {wanted} has no address {what}: give it one, or choose another interface")
    if any(item.address == current for item in usable):
        return current
    return min(usable, key=lambda item: (":" in item.address, not item.preferred)).address


def source_address_for(targets: Iterable[tuple[str, int]], current: str = "") -> str:
    """Return the source address for the first routable target (of the family of `current`), or raise NoAddress."""
    last_error = None
    for address, _ in targets:
        if current and (":" in address) != (":" in current):
            continue
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        try:
            with socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as probe:
                probe.connect((address, _ANY_PORT))
                return str(probe.getsockname()[0])
        except OSError as error:
            last_error = error.strerror
    raise NoAddress(
        f"this host has no route to the cluster's members ({last_error or 'none is known'}): check its network, or "
        "name its own address with --node-interface"
    )
