"""Divides the gateway's file descriptors and pipes between ingress and egress, so that neither starves the other.

The descriptors are those of the switch's hard limit, and there are 48 pipes of 1 MiB. With both roles, each has half.
"""

import logging
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from appswitch.dns.admission import MAX_IN_FLIGHT as MAX_QUERIES
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.sockets.splice import MAX_PIPES, Splices
from appswitch.model.cluster.gateway import GatewaySettings
from appswitch.peer.header_reader import MAX_WAITING, HeaderReader
from appswitch.table.telemetry.counters import Counters

log = logging.getLogger("appswitch.gateway")

#: File descriptors reserved for everything but connections: pipes, published ports and the service table.
RESERVED_FDS = 2 * MAX_PIPES + 256
_MIN_PIPES = 4
#: While this many clients of one port wait for an instance, further ones stay in the kernel's queue.
MAX_PENDING = 256


class DirectionLimits(NamedTuple):
    """One direction's limits. `headers` limits connections that await their header, and `queries` DNS queries."""

    connections: int
    pipes: int
    headers: int
    queries: int = 0


def divide(settings: GatewaySettings, max_fds: int) -> tuple[DirectionLimits, DirectionLimits]:
    """Return the limits of ingress and of egress, for a process that may open `max_fds` file descriptors."""
    roles = 2 if settings.ingress and settings.egress else 1
    share = (max_fds - RESERVED_FDS) // roles
    # An eighth of a role's descriptors may await a header, and another eighth serve DNS queries.
    headers, queries = (max(1, min(limit, share // 8)) for limit in (MAX_WAITING, MAX_QUERIES))
    max_ingress = (share - (headers if settings.balancers else 0)) // 2
    max_egress = (share - headers - queries) // 3  # two descriptors per TCP connection, one per UDP conversation
    # Egress always gets some pipes: even on a host that is no egress gateway, it splices for local programs.
    egress_pipes = MAX_PIPES
    if settings.ingress:
        egress_pipes = MAX_PIPES // 2 if settings.egress else _MIN_PIPES
    return (
        DirectionLimits(max(1, min(settings.connections, max_ingress)), MAX_PIPES - egress_pipes, headers),
        DirectionLimits(max(1, min(settings.connections, max_egress)), egress_pipes, headers, queries),
    )


class PendingClients:
    """Counts the clients of one port that wait for an instance.

    It calls `on_change` when `is_full` or `is_blocked` changes.
    """

    def __init__(self) -> None:
        self._count = self._blocked = 0
        self.on_change: Callable[[], None] = lambda: None

    @property
    def is_full(self) -> bool:
        return self._count >= MAX_PENDING

    @property
    def is_blocked(self) -> bool:
        """Whether a client waits although it has tried every instance."""
        return self._blocked > 0

    def add(self, change: int) -> None:
        was_full = self.is_full
        self._count += change
        if self.is_full != was_full:
            self.on_change()

    def add_blocked(self, change: int) -> None:
        was_blocked = self.is_blocked
        self._blocked += change
        if self.is_blocked != was_blocked:
            self.on_change()


class Direction:
    """Tracks the TCP connections of ingress or of egress, and enforces their limit.

    `dialing` counts the connections that are not yet forwarded. `remedy` is the advice logged at the limit.
    """

    def __init__(self, name: str, limits: DirectionLimits, remedy: str, loop: EventLoop, counters: Counters) -> None:
        self._name, self.limits, self._remedy, self._counters = name, limits, remedy, counters
        self.splices = Splices(loop, partial(counters.add, "gateway_bytes"), limits.pipes)
        #: Connections that await a header are limited separately, so unauthenticated peers cannot crowd out others.
        self.headers = HeaderReader(limits.headers)
        self.dialing = 0

    @property
    def open_count(self) -> int:
        return self.dialing + self.splices.count

    @property
    def is_idle(self) -> bool:
        return not (self.open_count or self.headers.waiting)

    def make_room(self) -> bool:
        """Return whether one more connection fits. At the limit, try to evict one that has carried no data yet."""
        limit = self.limits.connections
        if self.open_count < limit:
            return True
        self._counters.add("gateway_full")
        log.warning(
            "the gateway has reached its limit of %d connections for %s, and resets some: %s",
            limit,
            self._name,
            self._remedy,
        )
        return self.splices.evict()
