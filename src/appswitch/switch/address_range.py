"""Chooses the range of virtual IPs: one that the host's own networks do not use, and that a whole cluster shares.

A cluster's range is encoded in its label (its ID), so every host learns it from the join token and saves it.
"""

import ipaddress
from collections.abc import Sequence

from appswitch.cluster.token import range_of
from appswitch.control.errors import SwitchError
from appswitch.linux.network import routes
from appswitch.linux.network.routes import RoutedNetwork
from appswitch.model.secure import tunnel
from appswitch.model.virtual_ip import DEFAULT_RANGE

#: By preference: shared address space (RFC 6598; Tailscale uses it too), benchmarking (RFC 2544), private ranges.
_CANDIDATES = tuple(map(ipaddress.IPv4Network, (DEFAULT_RANGE, "198.18.0.0/15", "172.24.0.0/14", "10.192.0.0/10")))


def overlap(network: ipaddress.IPv4Network, host_networks: Sequence[RoutedNetwork]) -> RoutedNetwork | None:
    """Return the host's most specific address or network that overlaps the range, or None."""
    overlapping = [route for route in host_networks if route.network.overlaps(network)]
    return max(overlapping, key=lambda route: route.network.prefixlen, default=None)


def first_free(host_networks: Sequence[RoutedNetwork]) -> ipaddress.IPv4Network:
    """Return the first candidate range that overlaps nothing on the host, or the default if all do."""
    return next((network for network in _CANDIDATES if overlap(network, host_networks) is None), _CANDIDATES[0])


def host_networks() -> list[RoutedNetwork]:
    """Return the host's addresses and networks, or an empty list if they cannot be read."""
    try:
        return routes.routed()
    except OSError:
        return []


def of_cluster(label: str) -> ipaddress.IPv4Network:
    return range_of(label) or _CANDIDATES[0]


def check_tunnel_range(label: str) -> None:
    """Raise SwitchError if a cluster's tunnel range overlaps its virtual IPs or a network of this host."""
    network, remedy = tunnel.network_of(label), "create the cluster with another --tunnel-range"
    if network.overlaps(of_cluster(label)):
        raise SwitchError(f"the tunnel needs {network}, but names get addresses in {of_cluster(label)}: {remedy}")
    others = [route for route in host_networks() if not route.interface.startswith(tunnel.DEVICE_PREFIX)]
    if conflict := overlap(network, others):
        raise SwitchError(f"the tunnel needs {network}, but this host has {_format_route(conflict)}: {remedy}")


def mismatch_warning(network: ipaddress.IPv4Network, label: str) -> str:
    """Return a warning if a switch's range differs from that of the cluster that it has joined, and otherwise ""."""
    if network == of_cluster(label):
        return ""
    return (
        f"Names here get addresses in {network}, and the cluster was created with {of_cluster(label)}: programs find "
        "each other, but --wait-for may not. Unless all hosts were changed since, `appswitch down`, then `appswitch "
        "up` with --reset range, makes them the same."
    )


def startup_note(
    network: ipaddress.IPv4Network, host_networks: Sequence[RoutedNetwork], *, explicit: bool, cluster: bool
) -> str:
    """Return a note for the user about the range, or "". `explicit` means that the user chose it."""
    if (conflict := overlap(network, host_networks)) is not None:
        other = first_free(host_networks)
        change = f"start the switch with --range {other}" if other != network else "choose another with --range"
        if cluster:
            change += ", and those of all other hosts of the cluster"
        return (
            f"Names have addresses in {network}, where this host has {_format_route(conflict)}: "
            f"programs reach that, unless a name has the same address. To change it, {change}."
        )
    if explicit or network == _CANDIDATES[0] or (conflict := overlap(_CANDIDATES[0], host_networks)) is None:
        return ""
    return f"Names get addresses in {network}, because this host has {_format_route(conflict)} in {DEFAULT_RANGE}."


def _format_route(route: RoutedNetwork) -> str:
    is_single_address = route.network.prefixlen == route.network.max_prefixlen
    return f"{route.network.network_address if is_single_address else route.network} ({route.interface})"
