"""Decides when a container takes a *detour*: its traffic crosses its engine's network, so that the rules there hold.

An *engine namespace* is the network namespace that the engine (Docker, Kubernetes) made. `own` is the client's, or None
outside containers. Policy is applied before a detour, as for a direct connection. What the engine's network cannot
carry, such as a connection to a program of `appswitch run`, stays direct unless the cause of the detour is one of
`STRICT`.

Containers that would otherwise connect directly get in at ports outside `appswitch.ports` too. The server sees the
client's engine address, and a proxy that a rule redirects to gets the destination by SO_ORIGINAL_DST.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from appswitch.model.address import is_v4, pack
from appswitch.model.containers.engine_namespace import PODS, EngineNamespace
from appswitch.model.containers.engine_tags import has_rules

#: The causes of a detour. They are stored, and sent to other hosts.
UNCOPIED_RULES, FIREWALL, NET_ADMIN, TRAFFIC_RULES = "uncopied-rules", "firewall", "net-admin", "traffic-rules"
NETWORK_POLICY, OTHER_POLICY, BANDWIDTH, CHOSEN = "network-policy", "other-policy", "bandwidth", "chosen"
LINK_DOWN, HOST_RULES = "link-down", "host-rules"
#: Their explanations, the most restrictive first.
EXPLANATIONS = {
    UNCOPIED_RULES: "its rules or routes cannot be applied to TCP, so it has none: see `appswitch logs`",
    FIREWALL: "its network namespace has firewall rules",
    LINK_DOWN: "its link is down",
    NETWORK_POLICY: "a NetworkPolicy selects it",
    OTHER_POLICY: "the cluster has network policies of a kind that AppSwitch cannot evaluate",
    NET_ADMIN: "it, or a process that shares its network, may set firewall rules (CAP_NET_ADMIN)",
    HOST_RULES: "the host's firewall or bridge has rules for traffic to its neighbours",
    BANDWIDTH: "it has a bandwidth annotation",
    CHOSEN: "it has appswitch.path=engine",
    TRAFFIC_RULES: "its network namespace has added routes or qdiscs",
}
#: With these, rules that the switch does not know may forbid a connection.
STRICT = frozenset({UNCOPIED_RULES, FIREWALL, LINK_DOWN, NETWORK_POLICY, OTHER_POLICY})
#: With these, rules in the engine namespace may match the owner of a socket.
FILTERED = frozenset({UNCOPIED_RULES, FIREWALL, NET_ADMIN})
#: The causes that the supervisor finds in a container's namespaces and on the host.
OF_NAMESPACES = frozenset({UNCOPIED_RULES, FIREWALL, LINK_DOWN, HOST_RULES, TRAFFIC_RULES})
#: The causes that the node agent reports.
OF_PODS = frozenset({NETWORK_POLICY, OTHER_POLICY, BANDWIDTH})


class NetworkPath(NamedTuple):
    """Whether a container's connections with others are "direct" or cross the network of its "engine", and why."""

    path: str
    reason: str


def main_cause(causes: Collection[str]) -> str:
    """Return the most restrictive of the causes, or ""."""
    return next((cause for cause in EXPLANATIONS if cause in causes), "")


def describe(engine_namespace: EngineNamespace) -> NetworkPath:
    if engine_namespace.detour:
        return NetworkPath("engine", EXPLANATIONS.get(engine_namespace.detour, "its host keeps it there"))
    if not engine_namespace.attachments or any(
        each.network and not each.isolated for each in engine_namespace.attachments
    ):
        return NetworkPath("direct", "no rule of its engine is known to apply")
    if engine_namespace.pod:
        return NetworkPath("engine", "no node agent has reported on the pod, so a NetworkPolicy may select it")
    if any(each.isolated for each in engine_namespace.attachments):
        return NetworkPath("engine", "its network keeps its members apart (enable_icc=false)")
    return NetworkPath("engine", "its network is not known to AppSwitch")


def networks(engine_namespace: EngineNamespace) -> frozenset[str]:
    """Return the names of the networks on which the engine may connect the engine namespace with others."""
    return frozenset({PODS} if engine_namespace.pod else {each.network for each in engine_namespace.attachments} - {""})


def engine_address(own: EngineNamespace | None, target: EngineNamespace, like: bytes) -> bytes | None:
    """Return the target's address on a network of the engine that connects the two, in the family of `like`."""
    for attached in target.attachments:
        if own is None:
            is_connected = not target.host
        else:
            is_shared = (PODS if target.pod else attached.network) in networks(own)
            is_connected = is_shared and (attached.routed or own.host == target.host)
        if is_connected and is_v4(address := pack(attached.address)) == is_v4(like):
            return address
    return None


def applies(own: EngineNamespace | None, target: EngineNamespace) -> bool:
    """Return whether a connection between the two must cross the engine's network, if that connects them."""
    if own is None:  # the target would see a program as a client from outside, so only rules are a reason for that
        return has_rules(target.tags)
    return bool(own.detour or target.detour) and (own.host, own.id) != (target.host, target.id)


def connects(own: EngineNamespace | None, target: EngineNamespace) -> bool:
    """Return whether the two reach each other by a detour."""
    likes = (pack(each.address) for each in target.attachments)
    return applies(own, target) and any(engine_address(own, target, like) for like in likes)


def would_bypass(own: EngineNamespace, target: EngineNamespace, destination: bytes, *, is_own_vip: bool) -> bool:
    """Return whether a connection to a neighbour's virtual IP would stay direct, despite the host's rules.

    No detour stands in for the client's own virtual IP, or for an address of a family that their network lacks.
    """
    if own.detour != HOST_RULES or not connects(own, target):
        return False
    return is_own_vip or engine_address(own, target, destination) is None


def comes_by_detour(client: EngineNamespace | None, server: EngineNamespace | None) -> bool:
    """Return whether a client on the engine's network is a container that would otherwise connect directly."""
    return client is not None and server is not None and connects(client, server)


def targets(
    own: EngineNamespace | None, servers: Iterable[EngineNamespace], destination: bytes
) -> list[tuple[EngineNamespace, bytes]]:
    """Return the engine addresses that stand in for a virtual IP, or [] if connections to it take no detour.

    `servers` are the engine namespaces of its instances. Those that need no detour are included, so that they get their
    share.
    """
    found = [(server, address) for server in servers if (address := engine_address(own, server, destination))]
    return found if any(applies(own, server) for server, _ in found) else []
