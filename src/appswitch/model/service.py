"""One row of the service table: an instance of a service, that is, one listener or UDP port of one program."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from appswitch.model import app_tags
from appswitch.model.address import is_any, is_loopback, is_v4
from appswitch.model.identity import Tags
from appswitch.model.states import UP

TCP, UDP = 6, 17
PROTOCOLS = {TCP: "tcp", UDP: "udp"}
#: The `transport` of a listener whose program uses the kernel generator.
KERNEL_LISTENER = "kernel"
_SERIAL_BITS = 24


def instance_number(program: int, serial: int = 0) -> int:
    """Of an instance of this program; `serial` tells the program's instances apart, and may be any number."""
    return program << _SERIAL_BITS | serial & (1 << _SERIAL_BITS) - 1


def program_of(instance: int) -> int:
    """The number of the instance's program, on the host that it runs on."""
    return instance >> _SERIAL_BITS


class Place(NamedTuple):
    """Where a host's relay takes other hosts' datagrams, and the relay's life (`header.datagram`), 8 bytes."""

    address: tuple[str, int]
    life: bytes


@dataclass(frozen=True, slots=True)
class Service:
    """A listener that can be connected to, or a UDP port.

    `bound` is the address given to bind() (any, loopback, or the virtual IP); `dual` tells that an IPv6
    listener takes IPv4 too. `listener` names the local Unix listener, below the run directory; `real` is the
    host's address and port where other hosts arrive, ("", 0) when there is none. `since` orders instances, and
    travels with the row, so that all hosts see one order: seconds since the epoch of the author's clock when it
    began to listen. `alone`: its program has no identity that others could reach. `state`: see model.states.

    `host` is the member name of the host whose row this is, and its only author; "" is this host. `epoch`: 8
    random bytes of the real listener, chosen when it was opened, by which a caller's header is fresh; b"" when
    there is none. `listener`, `program` and `cookie` mean something on the author's host only; in the rows of
    others `listener` is "" and `cookie` is 0.
    """

    vip: bytes
    port: int
    instance: int
    program: int
    name: str | None
    tags: Tags
    bound: bytes
    dual: bool
    listener: str
    real: tuple[str, int]
    balance: str
    transport: str
    since: float
    uid: int
    cookie: int
    host: str = ""
    proto: int = TCP
    state: str = UP
    weight: int = 1
    version: int = 1
    alone: bool = False
    epoch: bytes = b""

    @property
    def part(self) -> str | None:
        return app_tags.part_of(self.name, self.tags)

    @property
    def label(self) -> str | None:
        """`shop/api` for a part's instance, else the name."""
        return app_tags.label(self.name, self.tags)

    @property
    def remote(self) -> bool:
        """Another host's."""
        return self.host != ""

    @property
    def own_only(self) -> bool:
        """Bound to loopback, or of a link-local client: for programs of the same virtual IP alone."""
        return self.alone or is_loopback(self.bound)

    def takes(self, destination: bytes) -> bool:
        """Does a connection to this destination address arrive at this listener, as bind(2) has it?"""
        if not is_any(self.bound):
            return self.bound == destination
        return self.dual or is_v4(self.bound) == is_v4(destination)

    @property
    def nearness(self) -> int:
        """Of two listeners of one program that take the same connection, the kernel gives it to the nearer one.

        That is the one bound to the very address, then the one of its family.
        """
        return 2 if not is_any(self.bound) else int(is_v4(self.bound))
