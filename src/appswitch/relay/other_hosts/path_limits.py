"""Finds the longest packet that reaches another host without IP fragments.

Datagrams between hosts allow fragmentation, so that they pass even where ICMP is filtered. Routers therefore never
report a narrow link for them. While long datagrams are sent, a probe that forbids fragmentation asks for that report.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from appswitch.header.datagram import MAX_SIZE
from appswitch.limits.bounded_dict import BoundedDict
from appswitch.linux.network import routes

#: The UDP payload that every path is assumed to carry: IPv6's minimum MTU, less its headers.
SAFE_SIZE = 1232
#: Seconds between two probes of a path, and after which a probe's result is no longer trusted.
_PROBE_INTERVAL = 1.0
_PROBE_LIFETIME = 60.0
_MAX_PATHS = 4096


class PathLimit(NamedTuple):
    """The longest UDP payload that the route allows, and the longest that no router has objected to when probed."""

    allowed: int
    confirmed: int
    probed_at: float


class PathLimits:
    def __init__(self) -> None:
        self._paths = BoundedDict[str, PathLimit](_MAX_PATHS)

    def get(self, address: str, now: float, send_probe: Callable[[int], None]) -> PathLimit:
        """Return the limits of the path to an address. If a probe is due, call `send_probe` with its size."""
        last = self._paths.get(address)
        if last is not None and now < last.probed_at + _PROBE_INTERVAL:
            return last
        mtu = routes.mtu_to(address)
        header_size = 48 if ":" in address else 28
        allowed = SAFE_SIZE if mtu is None else min(mtu - header_size, MAX_SIZE)
        probed = last.allowed if last is not None and now < last.probed_at + _PROBE_LIFETIME else SAFE_SIZE
        limit = self._paths[address] = PathLimit(allowed, min(allowed, probed), now)
        send_probe(allowed)
        return limit
