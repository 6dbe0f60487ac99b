"""A host as a gateway: what `appswitch up` asks of it, and what it tells the others."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase
from typing import NamedTuple

from appswitch.model.address import ANY
from appswitch.model.service import Place

#: Connections and conversations at a time, unless `up` says otherwise.
CONNECTIONS = 50_000
#: The destination by which a datagram asks an egress gateway's own DNS servers.
RESOLVER = ANY
NO_WAY_OUT = "the program uses egress gateways, and no host with --egress-gateway is up"
ALL_DRAINED = "all egress gateways are drained"

Publishers = Sequence[tuple[int, str]]
"""User ids, each with a pattern of the names that it may publish."""


class GatewaySettings(NamedTuple):
    """`ingress`: interfaces and addresses at which clients come in. `egress`: programs may go out here.

    `balancers`: networks whose connections begin with a PROXY header.
    """

    ingress: Sequence[str] = ()
    egress: bool = False
    publishers: Publishers = ()
    balancers: Sequence[str] = ()
    connections: int = CONNECTIONS

    @property
    def wanted(self) -> bool:
        return bool(self.ingress) or self.egress


class Gateway(NamedTuple):
    """`host`: its member name. `addresses`: where clients come in now. `problems`: why a port is not open.

    `connections`, `datagrams`: where an egress gateway takes these from other hosts.
    """

    host: str
    ingress: bool
    publishers: Publishers
    addresses: Sequence[str] = ()
    problems: Mapping[str, str] = {}
    connections: Place | None = None
    datagrams: Place | None = None

    def allows(self, uid: int, name: str | None) -> bool:
        return any(uid == user and fnmatchcase(name or "", pattern) for user, pattern in self.publishers)

    @property
    def roles(self) -> list[str]:
        return ["ingress"] * self.ingress + ["egress"] * (self.connections is not None)
