"""The possible results of `route.route`, which decides where a connection or a UDP conversation goes.

An instance (`Service`) is one listener of a service. A `Party` is a client as policy rules see it.
"""

import errno
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import ClassVar

from appswitch.model.policy.groups import Verdict
from appswitch.model.policy.party import Party
from appswitch.model.service import Service


@dataclass(frozen=True, slots=True)
class Reach:
    """Connect to one of `instances`, each with its policy verdict. Both sides see `source` and `destination`."""

    instances: Sequence[Service]
    destination: bytes
    source: bytes
    client: Party
    verdicts: Sequence[Verdict]
    #: True if the client sees the address that it gave instead of `destination` (`redirect.py`).
    is_redirected: bool = field(default=False, kw_only=True)


@dataclass(frozen=True, slots=True)
class Audited(Reach):
    """A `Reach` that an audit rule applies to. The worker's C fast path leaves it to Python, which records it."""

    #: The denial that a sandbox's audited allow list has not enforced.
    unenforced: Deny | None = field(default=None, kw_only=True)


@dataclass(frozen=True, slots=True)
class DirectFirst(Audited):
    """A `Reach` between pods. If an instance's node cannot be reached, use the pod network and its `pod_addresses`."""

    pod_addresses: Sequence[bytes]


@dataclass(frozen=True, slots=True)
class GoOutside:
    """Connect outside AppSwitch, to the address itself, over a real network. The subclass says which."""

    client: Party
    verdict: Verdict
    #: The DNS names by which the program's allow list and the policy allow the address.
    names: tuple[str, ...] = field(default=(), kw_only=True)
    #: The denial that an audited allow list has not enforced.
    unenforced: Deny | None = field(default=None, kw_only=True)
    #: The ClusterIP and port by which the allow list has judged this endpoint. Flows and denials show them instead.
    listed_as: tuple[bytes, int] | None = field(default=None, kw_only=True)


@dataclass(frozen=True, slots=True)
class Direct(GoOutside):
    """Use the host's network, or a container's default route."""


@dataclass(frozen=True, slots=True)
class DirectUnlessServed(Direct):
    """A `Direct` to a host where the client's application may just have opened the port. It is asked first."""


@dataclass(frozen=True, slots=True)
class ByGateway(GoOutside):
    """Use one of these egress gateways. There is at least one, and none is drained."""

    gateways: Sequence[Service]


@dataclass(frozen=True, slots=True)
class ByProxy(GoOutside):
    """Ask the program's HTTP proxy for a tunnel to `host`, which is a name or an address."""

    host: str
    #: True if `no_proxy` has the destination, which may be the proxy itself. If it is not, connect directly.
    is_exempt: bool = False


@dataclass(frozen=True, slots=True)
class ByEngine(GoOutside):
    """Use the container engine's network, which may still drop the connection."""

    #: The container that has the address, if the table knows one.
    service: str = ""
    #: The connection would be a `Reach` if that container had a listener at the port.
    no_listener: bool = False


@dataclass(frozen=True, slots=True)
class Deny:
    """The connection is forbidden by `rule`, which is at `line` of the policy, if that is not 0."""

    error: ClassVar[int] = errno.EACCES
    rule: str
    service: str
    line: int = 0
    #: True if the destination is an outside address, not a service in the table.
    outside: bool = False
    #: The DNS name by which the program has found the outside address, if known, or that of an unlisted program.
    name: str = ""
    #: If a pod's allow list has denied it, the decision without that list. It applies behind a listed Service.
    without_list: Decision | None = field(default=None, kw_only=True, compare=False)


@dataclass(frozen=True, slots=True)
class Refuse:
    """The connection is not forbidden, but nothing can accept it."""

    reason: str
    error: int = errno.ECONNREFUSED
    #: The label of the instances at that port, if there are any.
    service: str | None = None
    #: The Kubernetes Service, if the address is a ClusterIP.
    cluster_ip: str = ""


Decision = Reach | Direct | ByGateway | ByProxy | ByEngine | Deny | Refuse


def with_rule(decision: Decision, rule: str) -> Decision:
    """Return a decision whose flow shows this rule in place of the policy's, if it allows the connection."""
    if isinstance(decision, Reach):
        return replace(decision, verdicts=[verdict._replace(rule=rule) for verdict in decision.verdicts])
    if isinstance(decision, GoOutside):
        return replace(decision, verdict=decision.verdict._replace(rule=rule))
    return decision
