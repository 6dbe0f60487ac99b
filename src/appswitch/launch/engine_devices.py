"""Gives a container's namespace the devices and addresses that its engine (Docker, Podman, containerd) has assigned.

The device that leads to the relay imitates the engine's first device. Each further one is a
macvlan device on top of it, so that the relay needs only one descriptor, and picks the device by its MAC address.
"""

import errno
import socket
from collections.abc import Collection, Sequence
from contextlib import suppress

from appswitch.linux.network import device, ethernet, netlink
from appswitch.linux.network.ethernet import Interface

AddressWithPrefix = tuple[str, int]


def update(
    requests: netlink.Requests, relay_device: int, old: Collection[AddressWithPrefix], wanted: Sequence[Interface]
) -> None:
    """Replace the engine's `old` addresses in the current namespace by those of `wanted`. Raises OSError."""
    present = {}
    for own in ethernet.interfaces():
        original = next((interface for interface in wanted if interface.name == own.name), None)
        is_engines = own.ifindex != relay_device and any(address in old for address in own.addresses)
        if is_engines and (original is None or original.mac != own.mac):
            requests.ask(netlink.delete_link_message(own.ifindex))
            continue
        present[own.name] = own.ifindex
        for address in own.addresses:
            if address in old and not any(address in interface.addresses for interface in wanted):
                try_change(requests, netlink.delete_address_message(own.ifindex, *address))
    for original in wanted:
        if new := [address for address in original.addresses if address not in old]:
            add_addresses(requests, present.get(original.name) or _add_device(requests, relay_device, original), new)


def _add_device(requests: netlink.Requests, relay_device: int, original: Interface) -> int:
    """Create a device like the engine's, and return its index. Return `relay_device` if that is impossible."""
    existing = {interface.ifindex: interface for interface in ethernet.interfaces()}
    if original.mac == existing[relay_device].mac:  # the network was reconnected, and a macvlan could not be set up
        return relay_device
    try:
        requests.ask(
            ethernet.macvlan_message(
                original.name, original.mac, relay_device, 0 if original.ifindex in existing else original.ifindex
            )
        )
    except OSError:  # one of the two is no Ethernet device, or the kernel lacks macvlan
        return relay_device
    index = socket.if_nametoindex(original.name)
    lower = existing[relay_device]
    device.bring_up(requests, index, multicast=device.has_multicast(lower.name), mtu=min(original.mtu, lower.mtu))
    # Datagrams from virtual IPs arrive here too, although their route leads through the relay's device.
    requests.ask(netlink.ipv4_settings_message(index, route_localnet=1, accept_local=1, rp_filter=0))
    with suppress(OSError):  # IPv6 is disabled
        requests.ask(netlink.no_multicast_message(index))
    return index


def add_addresses(requests: netlink.Requests, index: int, addresses: Collection[AddressWithPrefix]) -> None:
    """Add addresses to a device, so that the container can bind them. Raises OSError."""
    for address, prefix in addresses:
        try_change(requests, netlink.address_message(index, address, prefix=prefix))
        if ":" in address:
            try_change(requests, netlink.local_route_message(index, address))


def copy_link_local(requests: netlink.Requests, engines: Sequence[Interface]) -> None:
    """Give each device the link-local addresses of the engine's, which gets them only once its link is up."""
    by_name = {interface.name: interface.link_local for interface in engines}
    for own in ethernet.interfaces():
        add_addresses(requests, own.ifindex, set(by_name.get(own.name, ())) - set(own.link_local))


def set_gateway(requests: netlink.Requests, relay_device: int, gateway: str) -> None:
    """Set the engine's gateway. Scripts use it to find the host, and the kernel to pick the default source address."""
    on_link = (interface.ifindex for interface in ethernet.interfaces() if gateway and _is_on_link(gateway, interface))
    requests.ask(netlink.gateway_message(next(on_link, relay_device), gateway))


def _is_on_link(address: str, interface: Interface) -> bool:
    """Return whether an IPv4 address is in one of the device's subnets."""
    number = int.from_bytes(socket.inet_aton(address))
    subnets = ((socket.inet_aton(own), prefix) for own, prefix in interface.addresses if ":" not in own)
    return any((int.from_bytes(own) ^ number) >> 32 - prefix == 0 for own, prefix in subnets)


def try_change(requests: netlink.Requests, message: netlink.Message) -> None:
    """Send a request. It is no error if the change was already made, or if the container has disabled IPv6."""
    try:
        requests.ask(message)
    except OSError as error:
        if error.errno not in (errno.EEXIST, errno.EADDRNOTAVAIL, errno.EACCES, errno.EOPNOTSUPP):
            raise
