"""Where names get their addresses from: a range that the host's own networks do not have, alike on all of a cluster.

A cluster's range is that of its label (cluster.token), so that every host learns it with the token and remembers it.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable

from appswitch.cluster.token import range_of
from appswitch.linux import routes
from appswitch.linux.routes import Routed
from appswitch.model.virtual_ip import DEFAULT_RANGE

#: In this order: carriers' own (RFC 6598), which Tailscale uses, too; for benchmarks (RFC 2544); parts of private ones.
_CANDIDATES = tuple(map(ipaddress.IPv4Network, (DEFAULT_RANGE, "198.18.0.0/15", "172.24.0.0/14", "10.192.0.0/10")))


def clash(network: ipaddress.IPv4Network, taken: Iterable[Routed]) -> Routed | None:
    """What the host has in the range: an address of its own rather than a network."""
    found = [one for one in taken if one.network.overlaps(network)]
    return max(found, key=lambda one: one.network.prefixlen, default=None)


def free(taken: Iterable[Routed]) -> ipaddress.IPv4Network:
    """The first range in which the host has nothing; the usual one if there is none."""
    taken = list(taken)
    return next((network for network in _CANDIDATES if clash(network, taken) is None), _CANDIDATES[0])


def taken() -> list[Routed]:
    """What the host has; nothing if the kernel does not tell."""
    try:
        return routes.routed()
    except OSError:
        return []


def of(label: str) -> ipaddress.IPv4Network:
    """The range of a cluster."""
    return range_of(label) or _CANDIDATES[0]


def difference(network: ipaddress.IPv4Network, label: str) -> str:
    """What is to be said when a switch with this range has joined a cluster: a sentence or two, or nothing."""
    if network == of(label):
        return ""
    return (
        f"Names here get addresses in {network}, and the cluster was created with {of(label)}: programs find each "
        "other, but --wait-for may not. Unless all hosts were changed since, `appswitch down`, then `appswitch "
        "up` with --reset range, makes them the same."
    )


def remark(network: ipaddress.IPv4Network, taken: Iterable[Routed], *, asked: bool, cluster: bool) -> str:
    """What is to be said of the range that a switch begins with: a sentence, or nothing.

    `asked`: somebody chose it; `cluster`: the switch is in one.
    """
    taken = list(taken)
    if (found := clash(network, taken)) is not None:
        other = free(taken)
        change = f"start the switch with --range {other}" if other != network else "choose another with --range"
        if cluster:
            change += ", and those of all other hosts of the cluster"
        return (
            f"Names have addresses in {network}, where this host has {_shown(found)}: programs reach that, unless a "
            f"name has the same address. To change it, {change}."
        )
    if asked or network == _CANDIDATES[0] or (found := clash(_CANDIDATES[0], taken)) is None:
        return ""
    return f"Names get addresses in {network}, because this host has {_shown(found)} in {DEFAULT_RANGE}."


def _shown(found: Routed) -> str:
    whole = found.network.prefixlen == found.network.max_prefixlen
    return f"{found.network.network_address if whole else found.network} ({found.interface})"
