"""`--expose`: publishes a service's port at a port of this host, for clients outside AppSwitch.

This module parses the option, detects conflicting ports, and selects the listeners that get the clients. A `row` is a
listener's entry in the service table.
"""

from collections.abc import Iterable
from typing import NamedTuple

from appswitch.model.address import OWN_LINK, is_any, is_loopback, loopback_like, pack, show, unpack
from appswitch.model.identity import Identity, Refusal
from appswitch.model.service import TCP, Service
from appswitch.model.states import DOWN
from appswitch.util.text.number import whole

ANY4, ANY6 = "0.0.0.0", "::"
#: The `port` of a socket of `--open`, where each request's Host header chooses the service and its port.
BY_HOST = 0
#: Seconds after a program's start until a warning that nothing listens on its published port.
LISTEN_WARNING_DELAY = 30.0


class Exposure(NamedTuple):
    """One `--expose`: a service's `port` is published at `address`:`host_port`. "" means all of both families."""

    address: str
    host_port: int
    port: int

    def places(self) -> list[PublishedSocket]:
        """Return the sockets of the host that this needs."""
        addresses = [self.address] if self.address else [ANY4, ANY6]
        return [PublishedSocket(address, self.host_port, self.port) for address in addresses]


class PublishedSocket(NamedTuple):
    """One listening socket of this host that leads to `port` of a service. The field names are sent as JSON keys."""

    address: str
    host_port: int
    port: int

    def __str__(self) -> str:
        return f"[{self.address}]:{self.host_port}" if ":" in self.address else f"{self.address}:{self.host_port}"

    @property
    def by_host(self) -> bool:
        return self.port == BY_HOST

    def overlaps(self, other: PublishedSocket) -> bool:
        """Return whether bind(2) would refuse to bind both sockets."""
        if self.host_port != other.host_port or (":" in self.address) != (":" in other.address):
            return False
        return self.address == other.address or bool({ANY4, ANY6}.intersection((self.address, other.address)))

    def is_for(self, row: Service) -> bool:
        """Return whether this socket's clients can go to `row`, a listener of a program that published it.

        As with bind(2), a listener on loopback is reached only from loopback, and the address families must agree.
        """
        if row.port != self.port or row.alone or row.state == DOWN:
            return False
        if is_loopback(row.bound):
            address = pack(self.address)
            return is_loopback(address) and (row.accepts(address) or row.accepts(loopback_like(address)))
        return row.accepts_family(v4=":" not in self.address)

    def select(self, rows: Iterable[Service]) -> list[Service]:
        """Return the listeners that get this socket's clients. One on loopback is its program's last resort."""
        matching = [row for row in rows if self.is_for(row)]
        public = {row.program for row in matching if not is_loopback(row.bound)}
        return [row for row in matching if not (is_loopback(row.bound) and row.program in public)]


def server_address(row: Service, client: bytes) -> bytes:
    """Return the server's own address for a connection from `client`, as if that had connected to the virtual IP."""
    if not is_any(row.bound) and row.bound != OWN_LINK:
        return row.bound
    return Identity(row.name, row.vip, row.tags, row.uid).source_for(client)


def unserved_port_warning(exposures: Iterable[Exposure], rows: Iterable[Service]) -> str | None:
    """Return a warning if none of a program's `rows` serves one of its published ports, or else None."""
    tcp = [row for row in rows if row.proto == TCP]
    for exposure in exposures:
        if any(published.is_for(row) for published in exposure.places() for row in tcp):
            continue
        reason = "it has no listener"
        if addresses := sorted({show(row.bound, row.port) for row in tcp if row.port == exposure.port}):
            reason = f"it listens at {', '.join(addresses)}, which cannot be published there"
        elif tcp:
            reason = f"it listens on {', '.join(sorted({str(row.port) for row in tcp}))}"
        where = f"port {exposure.host_port} of the host, published for its port {exposure.port}"
        return f"nothing answers at {where}: {reason}"
    return None


def parse(text: str) -> Exposure:
    """Parse PORT, HOSTPORT:PORT, ADDRESS:HOSTPORT:PORT or [V6ADDRESS]:HOSTPORT:PORT. Raises Refusal if invalid."""
    if text.startswith("["):
        address, bracket, rest = text[1:].partition("]:")
        ports = rest.split(":") if bracket and ":" in address else []
    elif text.count(":") == 2 and not text.startswith(":"):
        address, *ports = text.split(":")
    else:
        address, ports = "", text.split(":") if ":" in text else [text, text]
    if len(ports) != 2 or any(whole(port, 1, 65535) is None for port in ports):
        raise Refusal(
            "--expose takes HOSTPORT:PORT, ADDRESS:HOSTPORT:PORT or one PORT for both, with ports from 1 to 65535, "
            f"not {text[:80]!r}"
        )
    try:
        return Exposure(unpack(pack(address)) if address else "", int(ports[0]), int(ports[1]))
    except ValueError as error:
        raise Refusal(f"--expose {text}: {error}; give one of this host's, or leave it out") from None
