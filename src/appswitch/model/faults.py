"""Defines injected faults (`appswitch fault`), and decides which connections and DNS lookups they apply to.

A fault applies on the client's host, after the access checks, so it can only take away. A *hit* is one connect,
datagram, lookup or open connection that it has affected. Times are by the monotonic clock. See docs/guides/faults.md.

If several faults match an attempt, only the oldest applies. If its `--first` or `--rate` spares the attempt, the next
oldest is tried. `fault add` warns if an older fault with the same destination spares nothing.

`--first` counts the attempts of all clients together, and `--rate` takes each attempt with that probability. An attempt
over an address family on which the server does not listen is refused as usual, and is no hit. So `--first 1` fails one
connection to an IPv4 server at `localhost`, although the client tries both ::1 and 127.0.0.1.
"""

import ipaddress
import re
from collections.abc import Callable, Collection
from functools import lru_cache
from typing import NamedTuple

from appswitch.model import domains
from appswitch.model.address import LOOPBACK4, LOOPBACK6, MAPPED, is_any, is_loopback, is_v4, unpack
from appswitch.model.apps import app_tags
from appswitch.model.identity import DOMAIN, ULA, Identity, Refusal, quoted, vip_behind
from appswitch.model.options import allow_list
from appswitch.model.options.allow_list import PortSpans
from appswitch.model.policy.party import Party
from appswitch.util.text.duration import decimal

REFUSE, HANG, DELAY, DNS_FAIL = "refuse", "hang", "delay", "dns-fail"
#: The effects on new TCP connections, and those on datagrams.
TCP_EFFECTS, UDP_EFFECTS = (REFUSE, HANG, DELAY), (REFUSE, HANG)
ACTIVE, SPENT, EXPIRED, CLEARED = "active", "spent", "expired", "cleared"
#: A fault's default and longest life, in seconds.
DEFAULT_SECONDS, MAX_SECONDS = 600.0, 86400.0
#: The longest delay, in seconds. By default, the kernel gives up on a connect after 127.
MAX_DELAY = 120.0
LOCALHOST = "localhost"
_DNS_PORTS = ((53, 53),)
_FORMS = "write a name, part or address with optional ports, such as db:5432, shop/db, *.example.com or [::1]:80"


class Dialed(NamedTuple):
    """A destination as the client gave it, with every name that leads there.

    `is_settled` is False for an outside address, which a DNS lookup may give another name at any time.
    """

    address: bytes
    port: int
    names: Collection[str] = ()
    is_settled: bool = True


class FaultTarget(NamedTuple):
    """The value of `--to`: a name, a wildcard, a part's label, an address or a range. No `ports` means all."""

    host: str
    ports: PortSpans = ()

    def __str__(self) -> str:
        return str(allow_list.AllowEntry(self.host, self.ports))

    @property
    def is_network(self) -> bool:
        return _network(self.host) is not None

    @property
    def is_local(self) -> bool:
        """Whether it is the client's own localhost."""
        network = _network(self.host)
        return self.host == LOCALHOST if network is None else network.is_loopback

    def has_port(self, port: int) -> bool:
        return not self.ports or any(first <= port <= last for first, last in self.ports)

    def has_name(self, names: Collection[str]) -> bool:
        return any(domains.matches(self.host, name) for name in names)

    def matches(self, to: Dialed) -> bool:
        if not self.has_port(to.port):
            return False
        if (network := _network(self.host)) is not None:
            return any(ipaddress.ip_address(unpack(each)) in network for each in (to.address, vip_behind(to.address)))
        if self.host == LOCALHOST:
            return is_loopback(to.address) or is_any(to.address)
        return self.has_name(to.names)

    def may_match(self, to: Dialed) -> bool:
        """Return whether it matches now, or would after a DNS lookup."""
        may_get_name = not (to.is_settled or self.is_network or self.is_local)
        return self.matches(to) or (may_get_name and self.has_port(to.port))


class InjectedFault(NamedTuple):
    """One fault. It is stored as a list, so add fields only at the end.

    `client` is None for all clients. Without an `effect`, it only cuts. `taken` counts the hits that `first` limits,
    and `also_cut` the connections that were cut in addition to an effect.
    """

    id: int
    client: str | None
    to: FaultTarget
    effect: str | None
    expires_at: float
    delay: float = 0.0
    cut: bool = False
    first: int | None = None
    rate: float = 1.0
    taken: int = 0
    also_cut: int = 0
    is_cleared: bool = False

    @property
    def hits(self) -> int:
        return self.taken + self.also_cut

    @property
    def is_spent(self) -> bool:
        return self.first is not None and self.taken >= self.first

    @property
    def suspends(self) -> bool:
        """Whether it makes connects wait."""
        return self.effect in (HANG, DELAY)

    def is_in_force(self, now: float) -> bool:
        """Return whether it is active or spent. A spent fault takes no more hits, but its hanging connects stay."""
        return not self.is_cleared and now < self.expires_at

    def state(self, now: float) -> str:
        if not self.is_in_force(now):
            return CLEARED if self.is_cleared else EXPIRED
        return SPENT if self.is_spent else ACTIVE

    def is_from(self, program: int, identity: Identity) -> bool:
        """Return whether it applies to this client, which it selects by number, name, label or virtual IP."""
        if self.client is None:
            return True
        return self.client in (str(program), unpack(identity.vip), *names_of(identity.name, identity.tags))

    def shadows(self, other: InjectedFault) -> bool:
        """Return whether it certainly takes every connect that the other matches, because the oldest fault applies."""
        takes_all = self.effect in (REFUSE, HANG, DELAY) and self.first is None and self.rate == 1
        covers_target = self.to in (other.to, FaultTarget(other.to.host))
        return self.id < other.id and takes_all and covers_target and self.client in (None, other.client)

    @property
    def reason(self) -> str:
        """The text that flows show for a hit."""
        effect = f"{DELAY} {decimal(self.delay)}s" if self.effect == DELAY else self.effect
        return f"injected fault {self.id}: {effect or 'cut'}"


def is_wrong_family(address: bytes, is_served: Callable[[bytes], bool]) -> bool:
    """Return whether a port is served only at the address's counterpart in the other IP version, as ::1 or 127.0.0.1.

    Such an attempt fails anyway, and clients then try the other address. A hit there would go unnoticed.
    """
    if is_loopback(address):
        counterpart = LOOPBACK6 if is_v4(address) else LOOPBACK4
    else:
        counterpart = ULA + address.removeprefix(MAPPED) if is_v4(address) else vip_behind(address)
    return not is_served(address) and is_served(counterpart)


def names_of(name: str | None, tags: app_tags.Tags) -> set[str]:
    """Return the names that select a program: its own, its label, and a container's short name."""
    return set(filter(None, (*Party(name, tags=tags).names, app_tags.label(name, tags))))


def parse_target(text: str) -> FaultTarget:
    """Parse the value of `--to`. Raises Refusal if it is invalid."""
    host, ports = allow_list.split_ports(text)
    try:
        return FaultTarget(_normalize_host(host), () if ports is None else allow_list.parse_ports(ports))
    except ValueError as error:
        raise Refusal(f"--to cannot take {quoted(text)}: {_FORMS if '//' in text else error}") from None


def _normalize_host(host: str) -> str:
    if host in ("", "*"):
        raise ValueError(_FORMS)
    if allow_list.is_network(host):
        return allow_list.normalize_network(host)
    name, part = app_tags.split(host.lower())
    name = domains.normalize(name)
    if name.endswith(f".{LOCALHOST}"):
        raise ValueError(f"a link leads to a port of localhost: write {LOCALHOST}:PORT")
    if name != f"*.{DOMAIN}":
        name = name.removesuffix(f".{DOMAIN}")
    return name if part is None else f"{name}/{part}"


def parse_client(text: str | None) -> str | None:
    """Parse the value of `--from`. Raises Refusal if it is invalid."""
    if text is None:
        return None
    if not re.fullmatch(r"#?[\w.:/-]{1,264}", text, re.ASCII):
        raise Refusal(f"--from cannot take {quoted(text)}: write a program's name, part, virtual IP or ID")
    return text.lower().removeprefix("#").removesuffix(f".{DOMAIN}")


def check(fault: InjectedFault) -> None:
    """Raise Refusal if the fault's options do not fit together, or if it could never have a hit."""
    to = fault.to
    if fault.effect is None and not fault.cut:
        raise Refusal("the fault has no effect: give --refuse, --hang, --connect-delay, --dns-fail or --cut")
    if (fault.effect == DELAY) != (fault.delay > 0) or fault.delay > MAX_DELAY:
        raise Refusal(f"--connect-delay takes a time above zero and up to {decimal(MAX_DELAY)}s, and no other effect")
    if not 0 < fault.rate <= 1:
        raise Refusal("--rate takes a share above 0 and up to 1, such as 0.25 or 25%")
    if fault.effect == DNS_FAIL and (to.is_network or to.is_local or "/" in to.host):
        raise Refusal(f"--dns-fail needs a name that DNS resolves, and {to.host} is not one: use --refuse")
    if fault.effect != DNS_FAIL and to.ports == _DNS_PORTS and (to.is_network or to.is_local):
        raise Refusal(
            "the switch answers port 53 itself: use --dns-fail, with the name that must not resolve, "
            "or give the name of a program that serves DNS"
        )


@lru_cache(maxsize=256)
def _network(host: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network | None:
    return ipaddress.ip_network(host) if allow_list.is_network(host) else None
