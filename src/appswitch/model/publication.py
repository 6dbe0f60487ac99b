"""`--expose … --at`: which port of which gateway leads to which service. One rule, the same on every host. Pure.

Of the publications that a gateway allows, the earliest has the port. Stamps tell which that is, as for `claims`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from appswitch.model.address import is_any, is_loopback, is_v4, pack, unpack
from appswitch.model.exposure import parse as parse_exposure
from appswitch.model.gateway import Gateway
from appswitch.model.identity import Refusal
from appswitch.model.service import PROTOCOLS, TCP, UDP, Service

#: The value of --at that means all of them.
ALL = "gateways"


class Port(NamedTuple):
    """`outer`, a gateway's port, is to lead to `inner` of a service."""

    outer: int
    inner: int
    proto: int
    stamp: int = 0

    @property
    def name(self) -> str:
        return f"{self.outer}/{PROTOCOLS[self.proto]}"

    def opens_at(self, address: str) -> bool:
        """UDP does not open on a gateway's loopback: the server's answers to such a client would go to its own."""
        return self.proto == TCP or not is_loopback(pack(address))


class Publication(NamedTuple):
    """One port of one program. `host`: the member name of its host. `at`: gateways' names, or ALL."""

    host: str
    program: int
    name: str | None
    vip: bytes
    uid: int
    at: Sequence[str]
    port: Port

    def is_for(self, gateway: Gateway) -> bool:
        return gateway.ingress and (ALL in self.at or gateway.host in self.at)

    def counts_at(self, gateway: Gateway) -> bool:
        return self.is_for(gateway) and gateway.allows(self.uid, self.name)

    def shares_with(self, other: Publication) -> bool:
        """Are they instances of one service?"""
        return (self.vip, self.port.inner) == (other.vip, other.port.inner)

    def __str__(self) -> str:
        return f"{self.name or unpack(self.vip)}:{self.port.inner} (user {self.uid} on host {self.host})"


def parse(text: str) -> Port:
    """PORT or GATEWAYPORT:PORT, then /tcp or /udp if wanted. Refusal."""
    ports, slash, protocol = text.lower().partition("/")
    exposure = parse_exposure(ports)
    if exposure.address or (slash and protocol not in PROTOCOLS.values()):
        raise Refusal(f"with --at, --expose takes GATEWAYPORT:PORT or GATEWAYPORT:PORT/udp, not {text[:80]!r}")
    return Port(exposure.host_port, exposure.port, UDP if protocol == "udp" else TCP)


def holders(gateway: Gateway, publications: Iterable[Publication]) -> dict[str, list[Publication]]:
    """Those that have the gateway's ports, by `Port.name`; the earliest first."""
    found: dict[str, list[Publication]] = {}
    for each in sorted(publications, key=lambda each: (each.port.stamp, each.host, each.program)):
        if each.counts_at(gateway):
            same = found.setdefault(each.port.name, [])
            if not same or each.shares_with(same[0]):
                same.append(each)
    return found


def obstacle(wanted: Publication, gateway: Gateway, held: dict[str, list[Publication]]) -> str | None:
    """Why it does not have its port at this gateway, whose `holders` are given; None when it does."""
    if not gateway.allows(wanted.uid, wanted.name):
        return f"user {wanted.uid} may not publish {wanted.name or unpack(wanted.vip)}"
    first = held.get(wanted.port.name, [wanted])[0]
    return None if wanted.shares_with(first) else f"{first} has the port"


def claim(wanted: Publication, gateways: Sequence[Gateway], others: Sequence[Publication]) -> Port:
    """Its port with a stamp, in view of what is known now. Refusal when it would be published nowhere, or clash."""
    chosen = [gateway for gateway in gateways if wanted.is_for(gateway)]
    if chosen and not any(wanted.counts_at(gateway) for gateway in chosen):
        raise Refusal(
            f"at gateway {chosen[0].host}, {obstacle(wanted, chosen[0], {})}: start that switch with "
            f"--gateway-allow {wanted.uid}{f':{wanted.name}' if wanted.name else ''}"
        )
    # Before a gateway has come, nobody knows whom it allows: a stranger's claim must not keep this one out.
    chosen = chosen or [Gateway(name, True, [(0, "*"), (wanted.uid, "*")]) for name in wanted.at]
    for gateway in filter(wanted.counts_at, chosen):
        if problem := obstacle(wanted, gateway, holders(gateway, others)):
            raise Refusal(
                f"port {wanted.port.name} at {gateway.host} cannot be published, because {problem}: choose "
                "another, or stop that program"
            )
    rivals = [other for other in others if other.port.name == wanted.port.name]
    # One more instance takes its service's place in the line: so a rolling replacement keeps the port.
    same = [other for other in rivals if other.shares_with(wanted) and (other.uid, other.at) == (wanted.uid, wanted.at)]
    latest = max((other.port.stamp for other in rivals), default=0)
    return wanted.port._replace(stamp=min((other.port.stamp for other in same), default=latest + 1))


def client_families(balancers: Iterable[str], *, v4: bool) -> set[bool]:
    """The families (True: IPv4) of the clients at a gateway's address. A PROXY header may name one of either."""
    return {True, False} if any((":" not in network) == v4 for network in balancers) else {v4}


def instances(
    held: Sequence[Publication],
    rows: Iterable[Service],
    own: str,
    *,
    v4: bool,
    cannot_publish: Callable[[str], bool] = lambda _: False,
) -> list[Service]:
    """The rows that get a port's clients of one family. `own`: this host's member name.

    A host of version 0.1.0 `cannot_publish`: there the publishers' instances of the same name count.
    """
    owners = {(each.name, each.uid) for each in held}
    programs = {(each.host, each.program) for each in held}
    return [
        row
        for row in rows
        if ((row.host or own, row.program) in programs or ((row.name, row.uid) in owners and cannot_publish(row.host)))
        and not row.own_only
        and ((row.dual and is_any(row.bound)) or is_v4(row.bound) == v4)
    ]
