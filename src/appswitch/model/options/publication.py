"""`--expose … --at`: decides which service gets each port of an ingress gateway. All hosts agree on this.

An ingress gateway is a host that accepts outside clients for the cluster. A *publication* is a program's request for
one of its ports. Of those that the gateway allows, the one with the earliest logical timestamp (`stamp`) gets the port.

If two services publish the same port, the first keeps it until its programs exit.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from appswitch.model.address import is_loopback, pack, unpack
from appswitch.model.cluster.gateway import Gateway
from appswitch.model.identity import Refusal
from appswitch.model.options.exposure import parse as parse_exposure
from appswitch.model.service import PROTOCOLS, TCP, UDP, Service

#: The value of --at that means all gateways.
ALL = "gateways"


class GatewayPort(NamedTuple):
    """A mapping from the gateway's port `outer` to the service's port `inner`."""

    outer: int
    inner: int
    proto: int
    stamp: int = 0

    @property
    def name(self) -> str:
        return f"{self.outer}/{PROTOCOLS[self.proto]}"

    def opens_at(self, address: str) -> bool:
        """Return whether the port opens at this address. UDP does not on loopback, where replies would stay local."""
        return self.proto == TCP or not is_loopback(pack(address))


class Publication(NamedTuple):
    """One published port of one program on the member `host`. `at` has the names of gateways, or ALL."""

    host: str
    program: int
    name: str | None
    vip: bytes
    uid: int
    at: Sequence[str]
    port: GatewayPort

    def is_for(self, gateway: Gateway) -> bool:
        return gateway.ingress and (ALL in self.at or gateway.host in self.at)

    def counts_at(self, gateway: Gateway) -> bool:
        """Return whether it is meant for this gateway, and the gateway allows it."""
        return self.is_for(gateway) and gateway.allows(self.uid, self.name)

    def shares_with(self, other: Publication) -> bool:
        """Return whether both belong to one service, and so can share the port."""
        return (self.vip, self.port.inner) == (other.vip, other.port.inner)

    def is_like(self, other: Publication) -> bool:
        """Return whether both differ at most in their program, so that every gateway treats them alike."""
        return self._replace(program=other.program) == other

    def __str__(self) -> str:
        return f"{self.name or unpack(self.vip)}:{self.port.inner} (user {self.uid} on host {self.host})"


def parse(text: str) -> GatewayPort:
    """Parse PORT or GATEWAYPORT:PORT, with an optional /tcp or /udp. Raises Refusal if it is invalid."""
    ports, slash, protocol = text.lower().partition("/")
    exposure = parse_exposure(ports)
    if exposure.address or (slash and protocol not in PROTOCOLS.values()):
        raise Refusal(f"with --at, --expose takes GATEWAYPORT:PORT or GATEWAYPORT:PORT/udp, not {text[:80]!r}")
    return GatewayPort(exposure.host_port, exposure.port, UDP if protocol == "udp" else TCP)


def holders(gateway: Gateway, publications: Iterable[Publication]) -> dict[str, list[Publication]]:
    """Map the name of each of a gateway's ports to the publications that hold it, earliest first."""
    by_port: dict[str, list[Publication]] = {}
    for publication in sorted(publications, key=lambda each: (each.port.stamp, each.host, each.program)):
        if publication.counts_at(gateway):
            sharing = by_port.setdefault(publication.port.name, [])
            if not sharing or publication.shares_with(sharing[0]):
                sharing.append(publication)
    return by_port


def refusal_reason(wanted: Publication, gateway: Gateway, by_port: dict[str, list[Publication]]) -> str | None:
    """Return why `wanted` does not get its port at this gateway, or None if it does. `by_port` is from `holders`."""
    if not gateway.allows(wanted.uid, wanted.name):
        return f"user {wanted.uid} may not publish {wanted.name or unpack(wanted.vip)}"
    first = by_port.get(wanted.port.name, [wanted])[0]
    return None if wanted.shares_with(first) else f"{first} has the port"


def claim(wanted: Publication, gateways: Sequence[Gateway], others: Sequence[Publication]) -> GatewayPort:
    """Return the port of `wanted` with its stamp. Raises Refusal if no gateway allows it, or if the port is taken."""
    chosen = [gateway for gateway in gateways if wanted.is_for(gateway)]
    if chosen and not any(wanted.counts_at(gateway) for gateway in chosen):
        raise Refusal(
            f"at gateway {chosen[0].host}, {refusal_reason(wanted, chosen[0], {})}: start that switch with "
            f"--gateway-allow {wanted.uid}{f':{wanted.name}' if wanted.name else ''}"
        )
    # Until a gateway is up, its allowed users are unknown. Another user's claim must not block this one meanwhile.
    chosen = chosen or [Gateway(name, ingress=True, publishers=[(0, "*"), (wanted.uid, "*")]) for name in wanted.at]
    for gateway in filter(wanted.counts_at, chosen):
        if problem := refusal_reason(wanted, gateway, holders(gateway, others)):
            raise Refusal(
                f"port {wanted.port.name} at {gateway.host} cannot be published, because {problem}: choose "
                "another, or stop that program"
            )
    rivals = [other for other in others if other.port.name == wanted.port.name]
    # A further instance inherits its service's stamp, so that a rolling replacement keeps the port.
    sharing = [
        other for other in rivals if other.shares_with(wanted) and (other.uid, other.at) == (wanted.uid, wanted.at)
    ]
    latest = max((other.port.stamp for other in rivals), default=0)
    return wanted.port._replace(stamp=min((other.port.stamp for other in sharing), default=latest + 1))


def client_families(balancers: Iterable[str], *, v4: bool) -> set[bool]:
    """Return the families (True for IPv4) of clients at a gateway's address. A PROXY header may name either family."""
    return {True, False} if any((":" not in network) == v4 for network in balancers) else {v4}


def instances(
    port_holders: Sequence[Publication],
    rows: Iterable[Service],
    own_host: str,
    *,
    v4: bool,
) -> list[Service]:
    """Return the rows that get a port's clients of one family. `own_host` is this host's member name."""
    programs = {(publication.host, publication.program) for publication in port_holders}
    published = (row for row in rows if (row.host or own_host, row.program) in programs)
    return [row for row in published if not row.own_only and row.accepts_family(v4=v4)]
