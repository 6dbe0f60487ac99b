"""Finds the longest packet that reaches another host without IP fragments.

Datagrams between hosts allow fragmentation, so that they pass even where ICMP is filtered. Routers therefore never
report a narrow link for them. While long datagrams are sent, a probe that forbids fragmentation asks for that report.
Some links drop long packets without a report, so a size counts as confirmed only when the other host has acknowledged a
probe of it (RFC 8899). Until then, longer datagrams travel in two parts.

A probe is a TELL whose payload has `PROBE`, a random token and padding. The acknowledgement has `ACK` and the token.
"""

import os
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from appswitch.linux.network import routes
from appswitch.peer.header.datagram import MAX_SIZE
from appswitch.util.limits.bounded_dict import BoundedDict

#: The UDP payload that every path is assumed to carry: IPv6's minimum MTU, less its headers.
SAFE_SIZE = 1232
#: The answers to queries begin with a number that is never this large.
PROBE, ACK = b"\xffpath?", b"\xffpath!"
_TOKEN_SIZE = 8
#: Seconds between two probes of a path, and after which a probe's result is no longer trusted.
_PROBE_INTERVAL = 1.0
_PROBE_LIFETIME = 60.0
#: After this many probes in a row without an acknowledgement, the path is taken to have narrowed.
_MAX_LOST_PROBES = 3
_MAX_PATHS = 4096


class PathLimit(NamedTuple):
    """The longest UDP payload that the route allows, and the longest that the other host has acknowledged."""

    allowed: int
    confirmed: int
    probed_at: float


@dataclass(slots=True)
class _Path:
    """The probes of one path. `limit.allowed` is the size of the latest, which has `token`."""

    limit: PathLimit
    token: bytes = b""
    unanswered: int = 0


def acknowledgement(probe: bytes) -> bytes:
    """Return the payload that answers a probe's."""
    return ACK + probe[len(PROBE) :][:_TOKEN_SIZE]


class PathLimits:
    def __init__(self) -> None:
        self._paths = BoundedDict[str, _Path](_MAX_PATHS)
        self._by_token = BoundedDict[bytes, _Path](_MAX_PATHS)

    def get(self, address: str, now: float, send_probe: Callable[[bytes, int], None]) -> PathLimit:
        """Return the limits of the path to an address. If a probe is due, call `send_probe` with its start and size."""
        path = self._paths.get(address)
        if path is not None and now < path.limit.probed_at + _PROBE_INTERVAL:
            return path.limit
        if path is None or now >= path.limit.probed_at + _PROBE_LIFETIME:
            path = self._paths[address] = _Path(PathLimit(SAFE_SIZE, SAFE_SIZE, now))
        mtu = routes.mtu_to(address)
        header_size = 48 if ":" in address else 28
        allowed = SAFE_SIZE if mtu is None else min(mtu - header_size, MAX_SIZE)
        confirmed = path.limit.confirmed if path.unanswered < _MAX_LOST_PROBES else SAFE_SIZE
        path.limit = PathLimit(allowed, min(allowed, confirmed), now)
        self._by_token.pop(path.token, None)
        path.token = os.urandom(_TOKEN_SIZE)
        path.unanswered += 1
        self._by_token[path.token] = path
        send_probe(PROBE + path.token, allowed)
        return path.limit

    def on_acknowledgement(self, payload: bytes) -> None:
        """Confirm the size of the probe that this payload answers, if that is the latest on its path."""
        if (path := self._by_token.pop(payload[len(ACK) :], None)) is not None:
            path.limit = path.limit._replace(confirmed=path.limit.allowed)
            path.unanswered = 0
