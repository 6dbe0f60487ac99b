"""How a gateway divides descriptors and pipes between its directions, so that neither starves the other. Pure."""

from __future__ import annotations

from typing import NamedTuple

from appswitch.dns.inquiries import LIMIT as MAX_QUERIES
from appswitch.gateway.splice import PIPES
from appswitch.model.gateway import GatewaySettings
from appswitch.peer.header_reader import MAX_WAITING

#: Descriptors for all that is no connection: pipes, ports, the table.
RESERVED = 2 * PIPES + 256
_MIN_PIPES = 4


class Limits(NamedTuple):
    """Of one direction. `headers`: connections that wait for theirs. `queries`: DNS queries in flight."""

    connections: int
    pipes: int
    headers: int
    queries: int = 0


def divide(settings: GatewaySettings, descriptors: int) -> tuple[Limits, Limits]:
    """The limits of ingress and of egress."""
    roles = 2 if settings.ingress and settings.egress else 1
    share = (descriptors - RESERVED) // roles
    headers, queries = (max(1, min(limit, share // 8)) for limit in (MAX_WAITING, MAX_QUERIES))
    inward = (share - (headers if settings.balancers else 0)) // 2
    outward = (share - headers - queries) // 3  # two for a connection, and one for a UDP conversation
    # Without the role, egress still splices some connections of this host's programs.
    pipes = (PIPES // 2 if settings.egress else PIPES - _MIN_PIPES) if settings.ingress else 0
    return (
        Limits(max(1, min(settings.connections, inward)), pipes, headers),
        Limits(max(1, min(settings.connections, outward)), PIPES - pipes, headers, queries),
    )
