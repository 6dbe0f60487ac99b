"""One row of the service table: an instance of a service, that is, one listener or UDP port of one program."""

from dataclasses import dataclass
from typing import NamedTuple

from appswitch.model.address import LOOPBACK6, is_any, is_loopback, is_v4
from appswitch.model.apps import app_tags
from appswitch.model.identity import Tags
from appswitch.model.states import UP

TCP, UDP = 6, 17
#: The protocol of a ping in rules and flows, over either IP version. No row has it.
ICMP = 1
PROTOCOLS = {TCP: "tcp", UDP: "udp"}
#: The `transport` of a listener whose program's connections are routed by BPF (`--generator kernel`).
KERNEL_LISTENER = "kernel"
#: The width of a listener's serial number. The numbers wrap around, and skip those in use.
_SERIAL_BITS = 24


def instance_number(program: int, serial: int = 0) -> int:
    """Return the number of one of a program's instances. `serial` may be any number that distinguishes them."""
    return program << _SERIAL_BITS | serial & (1 << _SERIAL_BITS) - 1


def listener_path(instance: int) -> str:
    """Return the path of an instance's Unix listener, relative to the run directory."""
    return f"l/{instance:x}"


def program_of(instance: int) -> int:
    """Return the number of the program that created the instance. A TCP listener may have passed to another since."""
    return instance >> _SERIAL_BITS


class PeerEndpoint(NamedTuple):
    """Where a relay or egress gateway receives from other hosts. `incarnation` (8 bytes) identifies its run."""

    address: tuple[str, int]
    incarnation: bytes


@dataclass(frozen=True, slots=True)
class Service:
    """A TCP listener or a UDP port. Rows are stored as lists, so the order of the fields is fixed.

    `bound` is the address given to bind(): any, loopback or the virtual IP. It is loopback too if the listener is bound
    to the device `lo`. `dual` means that an IPv6 listener accepts IPv4 too.
    `alone` means that the program has no identity that others could reach. `state` is from model.states.
    `since` is when it began to listen, in Unix time on its own host; all hosts order instances by it. `balance`,
    `transport` and `weight` come from the options of `run`. `version` increases with `bound`, `real` and `epoch`.

    `host` is the member name of the row's only author, or "" for this host. `real` is the address and port of that host
    to which other hosts connect, or ("", 0). `epoch` is 8 random bytes chosen when that port was opened, or b""; they
    prove that a caller's header is fresh. `listener` names the Unix listener below the run directory. It, `program` and
    `cookie` (SO_COOKIE) are meaningful only on the author's host; elsewhere `listener` is "" and `cookie` is 0.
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
        """A label such as `shop/api` for an instance of an application's part, otherwise the name."""
        return app_tags.label(self.name, self.tags)

    @property
    def remote(self) -> bool:
        return self.host != ""

    @property
    def own_only(self) -> bool:
        """Whether only programs with its virtual IP can reach it: it is on loopback, or has no identity."""
        return self.alone or is_loopback(self.bound)

    @property
    def _is_on_both_loopbacks(self) -> bool:
        """Whether it is a dual listener that is bound to `lo`. One that is bound to ::1 itself is never dual."""
        return self.dual and self.bound == LOOPBACK6

    def accepts(self, destination: bytes) -> bool:
        """Return whether a connection to this address would arrive at this listener, by the rules of bind(2)."""
        if not is_any(self.bound):
            return self.bound == destination or (self._is_on_both_loopbacks and is_loopback(destination))
        return self.dual or is_v4(self.bound) == is_v4(destination)

    def accepts_family(self, *, v4: bool) -> bool:
        """Return whether IPv4 clients, or else IPv6 clients, can connect to this listener."""
        return (self.dual and is_any(self.bound)) or self._is_on_both_loopbacks or is_v4(self.bound) == v4

    @property
    def specificity(self) -> int:
        """The priority among a program's matching listeners, as in Linux: exact address 2, 0.0.0.0 1, and :: 0."""
        return 2 if not is_any(self.bound) else int(is_v4(self.bound))
