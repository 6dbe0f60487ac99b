"""Decides when a connection to a service's instances crosses the network of a container engine. `route` applies it.

It does so by a *detour*, because a rule of that network may apply (`containers.detours`), or as a pod's second path,
because another node's ports may be blocked. An *engine namespace* is the network namespace that the engine made for a
container or pod. `own` is the client's, or None outside containers. A `row` describes one instance.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from appswitch.model.address import is_loopback
from appswitch.model.containers import detours
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.routing import balance
from appswitch.model.routing.results import DirectFirst, Reach
from appswitch.model.service import Service
from appswitch.model.states import OPEN


class Servers(NamedTuple):
    """The engine namespaces that have the destination's virtual IP. `owns` tells whether an instance runs in one."""

    namespaces: Sequence[EngineNamespace] = ()
    owns: Callable[[EngineNamespace, Service], bool] = lambda namespace, row: False


def detour(
    own: EngineNamespace | None, servers: Servers, rows: Sequence[Service], destination: bytes
) -> list[tuple[EngineNamespace, bytes]]:
    """Return the namespaces and their addresses that stand in for a virtual IP, or [] if it takes no detour."""
    namespaces, owns = servers
    if not any(detours.applies(own, namespace) for namespace in namespaces):
        return []
    usable = balance.usable([row for row in rows if row.state in OPEN and not row.own_only])
    serving = [namespace for namespace in namespaces if any(owns(namespace, row) for row in usable)]
    found = detours.targets(own, serving, destination)
    has_others = not all(any(owns(namespace, row) for namespace, _ in found) for row in usable)
    # Instances that only a direct connection reaches would lose a client that may connect directly.
    return [] if has_others and not (own and own.detour) else found


def with_pod_network(own: EngineNamespace | None, servers: Servers, reach: Reach) -> Reach:
    """Add the pod network as a second path to a pod's connection to another node, if it reaches each instance."""
    if own is None or not any(row.remote for row in reach.instances):
        return reach
    if reach.source == reach.destination or is_loopback(reach.destination):
        return reach
    addresses = []
    for row in reach.instances:
        namespace = next((namespace for namespace in servers.namespaces if servers.owns(namespace, row)), None)
        if namespace is None or (address := detours.engine_address(own, namespace, reach.destination)) is None:
            return reach
        addresses.append(address)
    return DirectFirst(reach.instances, reach.destination, reach.source, reach.client, reach.verdicts, addresses)
