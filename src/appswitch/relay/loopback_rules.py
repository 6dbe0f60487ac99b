"""Computes the routing rules that give all programs of a virtual IP one shared UDP port space.

Datagrams to loopback or to its own virtual IP would stay in a program's namespace, where the other programs are not.
Rules (`linux.rules`) divert to the relay the ports that the others have bound and this program has not. Ephemeral ports
can collide between namespaces, so such clients appear with a port of `ALIAS_PORTS`, which every namespace diverts.
"""

from __future__ import annotations

import heapq
from collections.abc import Collection, Hashable, Iterable, Mapping
from itertools import islice
from typing import Generic, NamedTuple, TypeVar

from appswitch.linux.rules import RoutingRule
from appswitch.model.address import LOOPBACK4, is_any, is_v4
from appswitch.relay import packets

#: Above the default ip_local_port_range, so the kernel never chooses them. A rule's range cannot exceed 65534.
ALIAS_PORTS = range(61000, 65535)
#: The limit on one program's rules. Each rule slows everything that it sends over loopback.
MAX_RULES = 128
#: The limit on one program's endpoints. What it sends to itself at further ones may take a detour through the relay.
MAX_ENDPOINTS = 256
_DNS_PORT = 53

Owner = TypeVar("Owner", bound=Hashable)


class Socket(NamedTuple):
    """A bound socket. `address` is in the table's 16-byte form, and `dual` marks an IPv6 socket that takes IPv4 too."""

    address: bytes
    port: int
    dual: bool


class LocalEndpoint(NamedTuple):
    """One of a program's own addresses, in the table's 16-byte form, and a port there."""

    destination: bytes
    port: int


def own_addresses(vip: bytes, engine_addresses: Iterable[bytes] = ()) -> tuple[bytes, ...]:
    """Return the addresses that mean a virtual IP's programs, except ::1, which never goes through a device."""
    return LOOPBACK4, vip, *engine_addresses


def bound_endpoints(
    vip: bytes, sockets: Iterable[Socket], engine_addresses: Collection[bytes] = (), *, dns: bool = False
) -> frozenset[LocalEndpoint]:
    """Return where the sockets receive: at most `MAX_ENDPOINTS`, lowest ports first; port 53 only with `dns`."""
    endpoints = {
        LocalEndpoint(destination, sock.port)
        for sock in sockets
        if dns or sock.port != _DNS_PORT
        for destination in own_addresses(vip, engine_addresses)
        if _receives_at(sock, destination)
    }
    if len(endpoints) > MAX_ENDPOINTS:
        return frozenset(heapq.nsmallest(MAX_ENDPOINTS, endpoints, key=_low_ports_first))
    return frozenset(endpoints)


def _low_ports_first(endpoint: LocalEndpoint) -> tuple[int, bytes]:
    return endpoint.port, endpoint.destination


def _receives_at(sock: Socket, destination: bytes) -> bool:
    if not is_any(sock.address):
        return sock.address == destination
    return sock.dual or is_v4(sock.address) == is_v4(destination)


def plan(
    vip: bytes, endpoints: Mapping[Owner, Collection[LocalEndpoint]], engine_addresses: Iterable[bytes] = ()
) -> dict[Owner, frozenset[RoutingRule]]:
    """Return each program's rules, given its endpoints: none if it is alone, and the lowest ports at the limit."""
    all_endpoints = frozenset().union(*endpoints.values())
    if len(endpoints) < 2 or not all_endpoints:
        return dict.fromkeys(endpoints, frozenset())
    alias_rules = [
        RoutingRule(packets.packed(destination), ALIAS_PORTS.start, ALIAS_PORTS.stop - 1)
        for destination in own_addresses(vip, engine_addresses)
    ]
    limit = MAX_RULES - len(alias_rules)
    # No program needs more candidates than its own endpoints plus the number of rules that it may have.
    needed = heapq.nsmallest(limit + max(map(len, endpoints.values())), all_endpoints, key=_low_ports_first)
    rules = {each: RoutingRule(packets.packed(each.destination), each.port, each.port) for each in needed}
    planned = {}
    for owner, own_endpoints in endpoints.items():
        others = (rule for endpoint, rule in rules.items() if endpoint not in own_endpoints)
        planned[owner] = frozenset([*alias_rules, *islice(others, limit)])
    return planned


class CpuBudget:
    """A token bucket of CPU time: it holds `burst` seconds, and refills at `share` of the elapsed time."""

    def __init__(self, burst: float, share: float, now: float) -> None:
        self._burst, self._share = burst, share
        self._remaining, self._refilled_at = burst, now

    def has_time_left(self, now: float) -> bool:
        """Refill the bucket, and return whether any time is left."""
        self._remaining = min(self._burst, self._remaining + (now - self._refilled_at) * self._share)
        self._refilled_at = now
        return self._remaining > 0

    def spend(self, seconds: float) -> None:
        self._remaining -= seconds


class Retries:
    """A retry schedule with growing delays, which gives up after the last. A long time without failures resets it."""

    #: Both are in seconds.
    DELAYS = (0.5, 5.0, 60.0, 600.0)
    RESET_AFTER = 3600.0

    def __init__(self) -> None:
        self._count, self._last = 0, 0.0

    def failed(self, now: float) -> float | None:
        """Record a failure. Return the time of the next attempt, or None to give up."""
        if now - self._last > self.RESET_AFTER:
            self._count = 0
        self._count, self._last = self._count + 1, now
        return now + self.DELAYS[self._count - 1] if self._count <= len(self.DELAYS) else None


class PortAliases(Generic[Owner]):
    """Assigns ports of `ALIAS_PORTS` to the clients of one virtual IP, as seen by its other programs."""

    def __init__(self) -> None:
        #: Ordered by last use, the least recently used first.
        self._by_port: dict[int, tuple[Owner, int]] = {}
        self._by_client: dict[tuple[Owner, int], int] = {}
        self._last = ALIAS_PORTS.start - 1

    def port(self, owner: Owner, port: int, taken: Collection[int]) -> int:
        """Return the alias of a client that sends from `port`, avoiding `taken`. Return `port` if none is available."""
        alias = self._by_client.get((owner, port))
        if alias is not None:
            self._forget(alias)  # so that it is inserted again as the most recently used
        if alias is None or alias in taken:
            alias = self._next_free(taken)
        if alias is None:
            return port
        self._forget(alias)
        self._by_port[alias] = owner, port
        self._by_client[owner, port] = alias
        return alias

    def client(self, alias: int) -> tuple[Owner, int] | None:
        """Return the program and the port that an alias stands for, or None."""
        return self._by_port.get(alias)

    def remove_owner(self, owner: Owner) -> None:
        for port in [port for port, (other, _) in self._by_port.items() if other == owner]:
            self._forget(port)

    def _next_free(self, taken: Collection[int]) -> int | None:
        """Return the next unused alias in rotation, or the least recently used one if all are in use."""
        if len(self._by_port) + len(taken) < len(ALIAS_PORTS):
            for _ in ALIAS_PORTS:
                self._last = self._last + 1 if self._last + 1 in ALIAS_PORTS else ALIAS_PORTS.start
                if self._last not in self._by_port and self._last not in taken:
                    return self._last
        return next((port for port in self._by_port if port not in taken), None)

    def _forget(self, alias: int) -> None:
        if (client := self._by_port.pop(alias, None)) is not None:
            self._by_client.pop(client, None)
