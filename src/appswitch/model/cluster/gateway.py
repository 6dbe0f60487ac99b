"""The settings and the announcement of a gateway: a host that carries the cluster's traffic from or to the outside."""

from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase
from typing import NamedTuple

from appswitch.model.address import ANY
from appswitch.model.service import PeerEndpoint

#: The default limit on a gateway's simultaneous TCP connections and UDP conversations.
DEFAULT_MAX_CONNECTIONS = 50_000
#: A datagram with this destination is a query for the egress gateway's own DNS servers.
RESOLVER = ANY
NO_EGRESS_GATEWAY = "the program uses egress gateways, and no host with --egress-gateway is up"
ALL_DRAINED = "all egress gateways are drained"

Publishers = Sequence[tuple[int, str]]
"""User ids, each with a pattern of the names that it may publish."""


class GatewaySettings(NamedTuple):
    """The gateway options of `appswitch up`. The field names are stored.

    `ingress` lists the interfaces and addresses at which outside clients connect. With `egress`, programs may reach the
    outside through this host. Connections from the networks in `balancers` begin with a PROXY protocol header.
    """

    ingress: Sequence[str] = ()
    egress: bool = False
    publishers: Publishers = ()
    balancers: Sequence[str] = ()
    connections: int = DEFAULT_MAX_CONNECTIONS

    @property
    def wanted(self) -> bool:
        """Whether this host is a gateway at all."""
        return bool(self.ingress) or self.egress


class Gateway(NamedTuple):
    """What the gateway on the member `host` announces to the other hosts.

    `addresses` are its current ingress addresses, and `problems` says why a port is not open. `connections` and
    `datagrams` are the endpoints at which an egress gateway receives TCP and UDP from other hosts.
    """

    host: str
    ingress: bool
    publishers: Publishers
    addresses: Sequence[str] = ()
    problems: Mapping[str, str] = {}
    connections: PeerEndpoint | None = None
    datagrams: PeerEndpoint | None = None

    def allows(self, uid: int, name: str | None) -> bool:
        return any(uid == user and fnmatchcase(name or "", pattern) for user, pattern in self.publishers)

    @property
    def roles(self) -> list[str]:
        return ["ingress"] * self.ingress + ["egress"] * (self.connections is not None)
