"""Gives a container's namespace the devices and addresses that its engine (Docker, Podman, containerd) has assigned.

The device that leads to the relay imitates the engine's first device. Each further one is a
macvlan device on top of it, so that the relay needs only one descriptor, and picks the device by its MAC address.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Collection, Sequence
from contextlib import suppress

from appswitch.linux.network import device, ethernet, netlink
from appswitch.linux.network.ethernet import Interface

AddressWithPrefix = tuple[str, int]


def update(
    route: netlink.Requests, relay_device: int, old: Collection[AddressWithPrefix], wanted: Sequence[Interface]
) -> None:
    """Replace the engine's `old` addresses in the current namespace by those of `wanted`. Raises OSError."""
    present = {}
    for ours in ethernet.interfaces():
        theirs = next((each for each in wanted if each.name == ours.name), None)
        is_engines = ours.ifindex != relay_device and any(each in old for each in ours.addresses)
        if is_engines and (theirs is None or theirs.mac != ours.mac):
            route.ask(netlink.delete_link_message(ours.ifindex))
            continue
        present[ours.name] = ours.ifindex
        for address in ours.addresses:
            if address in old and not any(address in each.addresses for each in wanted):
                try_change(route, netlink.delete_address_message(ours.ifindex, *address))
    for theirs in wanted:
        if new := [each for each in theirs.addresses if each not in old]:
            add_addresses(route, present.get(theirs.name) or _add_device(route, relay_device, theirs), new)


def _add_device(route: netlink.Requests, relay_device: int, theirs: Interface) -> int:
    """Create a device like the engine's, and return its index. Return `relay_device` if that is impossible."""
    existing = {each.ifindex: each for each in ethernet.interfaces()}
    try:
        route.ask(
            ethernet.macvlan_message(
                theirs.name, theirs.mac, relay_device, 0 if theirs.ifindex in existing else theirs.ifindex
            )
        )
    except OSError:  # one of the two is no Ethernet device, or the kernel lacks macvlan
        return relay_device
    index = socket.if_nametoindex(theirs.name)
    lower = existing[relay_device]
    device.bring_up(route, index, multicast=device.has_multicast(lower.name), mtu=min(theirs.mtu, lower.mtu))
    # Datagrams from virtual IPs arrive here too, although their route leads through the relay's device.
    route.ask(netlink.ipv4_settings_message(index, route_localnet=1, accept_local=1, rp_filter=0))
    with suppress(OSError):  # IPv6 is disabled
        route.ask(netlink.no_multicast_message(index))
    return index


def add_addresses(route: netlink.Requests, index: int, addresses: Collection[AddressWithPrefix]) -> None:
    """Add addresses to a device, so that the container can bind them. Raises OSError."""
    for address, prefix in addresses:
        try_change(route, netlink.address_message(index, address, prefix=prefix))
        if ":" in address:
            try_change(route, netlink.local_route_message(index, address))


def copy_link_local(route: netlink.Requests, engines: Sequence[Interface]) -> None:
    """Give each device the link-local addresses of the engine's, which gets them only once its link is up."""
    by_name = {each.name: each.link_local for each in engines}
    for ours in ethernet.interfaces():
        add_addresses(route, ours.ifindex, set(by_name.get(ours.name, ())) - set(ours.link_local))


def set_gateway(route: netlink.Requests, relay_device: int, gateway: str) -> None:
    """Set the engine's gateway. Scripts use it to find the host, and the kernel to pick the default source address."""
    on_link = (each.ifindex for each in ethernet.interfaces() if gateway and _is_on_link(gateway, each))
    route.ask(netlink.gateway_message(next(on_link, relay_device), gateway))


def _is_on_link(address: str, interface: Interface) -> bool:
    """Return whether an IPv4 address is in one of the device's subnets."""
    number = int.from_bytes(socket.inet_aton(address))
    subnets = ((socket.inet_aton(own), prefix) for own, prefix in interface.addresses if ":" not in own)
    return any((int.from_bytes(own) ^ number) >> 32 - prefix == 0 for own, prefix in subnets)


def try_change(route: netlink.Requests, message: netlink.Message) -> None:
    """Send a request. It is no error if the change was already made, or if the container has disabled IPv6."""
    try:
        route.ask(message)
    except OSError as error:
        if error.errno not in (errno.EEXIST, errno.EADDRNOTAVAIL, errno.EACCES, errno.EOPNOTSUPP):
            raise
