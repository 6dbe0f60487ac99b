"""`--expose`: which ports of this host lead to which service, for clients outside AppSwitch.

Pure: what was asked for, what of it clashes, and which listeners it is for.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from appswitch.model.address import OWN_LINK, is_any, is_loopback, is_v4, loopback_like, pack, show, unpack
from appswitch.model.identity import Identity, Refusal
from appswitch.model.service import TCP, Service
from appswitch.model.states import DOWN
from appswitch.text.number import whole

ANY4, ANY6 = "0.0.0.0", "::"
#: The `port` of a place of `--open`: each request's Host header chooses the service and its port.
BY_HOST = 0
#: Seconds from its start until a program that does not listen where it said so is told of.
PATIENCE = 30.0


class Exposure(NamedTuple):
    """`port` of a service is to be reached at `host_port` of an address of this host; "" is all, of both families."""

    address: str
    host_port: int
    port: int

    def places(self) -> list[Place]:
        """The sockets that this takes."""
        addresses = [self.address] if self.address else [ANY4, ANY6]
        return [Place(address, self.host_port, self.port) for address in addresses]


class Place(NamedTuple):
    """One socket of this host for `port` of a service."""

    address: str
    host_port: int
    port: int

    def __str__(self) -> str:
        return f"[{self.address}]:{self.host_port}" if ":" in self.address else f"{self.address}:{self.host_port}"

    @property
    def by_host(self) -> bool:
        return self.port == BY_HOST

    def overlaps(self, other: Place) -> bool:
        """Can the two not both be listened to (bind(2))?"""
        if self.host_port != other.host_port or (":" in self.address) != (":" in other.address):
            return False
        return self.address == other.address or bool({ANY4, ANY6}.intersection((self.address, other.address)))

    def is_for(self, row: Service) -> bool:
        """Does what comes in here go to this listener, which is of a program that asked for it?

        As bind(2) has it: what is bound to loopback is reached only from loopback, and a client of one family does
        not come to a listener of the other.
        """
        if row.port != self.port or row.alone or row.state == DOWN:
            return False
        if is_loopback(row.bound):
            address = pack(self.address)
            return is_loopback(address) and row.bound in (address, loopback_like(address))
        return (row.dual and is_any(row.bound)) or is_v4(row.bound) == (":" not in self.address)

    def select(self, rows: Iterable[Service]) -> list[Service]:
        """The listeners that get its clients. One on loopback does only if its program has no other that can."""
        found = [row for row in rows if self.is_for(row)]
        public = {row.program for row in found if not is_loopback(row.bound)}
        return [row for row in found if not (is_loopback(row.bound) and row.program in public)]


def seen_as(row: Service, client: bytes) -> bytes:
    """The address that the program has, as its client's family shows it: as if it had come to the virtual IP."""
    if not is_any(row.bound) and row.bound != OWN_LINK:
        return row.bound
    return Identity(row.name, row.vip, row.tags, row.uid).source_for(client)


def unanswered(exposures: Iterable[Exposure], rows: Iterable[Service]) -> str | None:
    """What is wrong when nothing can answer at a published port, by the program's rows; None when all is well."""
    tcp = [row for row in rows if row.proto == TCP]
    for wanted in exposures:
        if any(place.is_for(row) for place in wanted.places() for row in tcp):
            continue
        instead = "it has no listener"
        if here := sorted({show(row.bound, row.port) for row in tcp if row.port == wanted.port}):
            instead = f"it listens at {', '.join(here)}, which cannot be published there"
        elif tcp:
            instead = f"it listens on {', '.join(sorted({str(row.port) for row in tcp}))}"
        where = f"port {wanted.host_port} of the host, published for its port {wanted.port}"
        return f"nothing answers at {where}: {instead}"
    return None


def parse(text: str) -> Exposure:
    """HOSTPORT:PORT, ADDRESS:HOSTPORT:PORT, [V6ADDRESS]:HOSTPORT:PORT, or PORT for both; Refusal."""
    if text.startswith("["):
        address, bracket, rest = text[1:].partition("]:")
        ports = rest.split(":") if bracket and ":" in address else []
        if len(ports) != 2:
            raise _wrong(text)
    else:
        *addresses, host_port, port = [text, text] if ":" not in text else text.split(":")
        if len(addresses) > 1:
            raise _wrong(text)
        address, ports = "".join(addresses), [host_port, port]
        if addresses and not address:
            raise _wrong(text)
    if any(whole(port, 1, 65535) is None for port in ports):
        raise _wrong(text)
    try:
        return Exposure(unpack(pack(address)) if address else "", int(ports[0]), int(ports[1]))
    except ValueError as error:
        raise Refusal(f"--expose {text}: {error}; give one of this host's, or leave it out") from None


def _wrong(text: str) -> Refusal:
    return Refusal(
        "--expose takes HOSTPORT:PORT, ADDRESS:HOSTPORT:PORT or one PORT for both, with ports from 1 to 65535, "
        f"not {text[:80]!r}"
    )
