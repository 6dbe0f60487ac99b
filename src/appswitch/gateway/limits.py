"""Divides the gateway's file descriptors and pipes between ingress and egress, so neither starves the other. Pure."""

from __future__ import annotations

from typing import NamedTuple

from appswitch.dns.inquiries import MAX_WAITING as MAX_QUERIES
from appswitch.gateway.splice import MAX_PIPES
from appswitch.model.gateway import GatewaySettings
from appswitch.peer.header_reader import MAX_WAITING

#: File descriptors reserved for everything but connections: pipes, published ports and the service table.
RESERVED_FDS = 2 * MAX_PIPES + 256
_MIN_PIPES = 4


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
    headers, queries = (max(1, min(limit, share // 8)) for limit in (MAX_WAITING, MAX_QUERIES))
    max_ingress = (share - (headers if settings.balancers else 0)) // 2
    max_egress = (share - headers - queries) // 3  # two descriptors per TCP connection, one per UDP conversation
    # Egress always gets some pipes: even on a host that is no egress gateway, it splices for local programs.
    pipes = (MAX_PIPES // 2 if settings.egress else MAX_PIPES - _MIN_PIPES) if settings.ingress else 0
    return (
        DirectionLimits(max(1, min(settings.connections, max_ingress)), pipes, headers),
        DirectionLimits(max(1, min(settings.connections, max_egress)), MAX_PIPES - pipes, headers, queries),
    )
