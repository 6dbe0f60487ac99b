"""Tracks the TCP connections of one direction of the gateway, ingress or egress, and enforces their limit."""

from __future__ import annotations

import logging

from appswitch.gateway.limits import DirectionLimits
from appswitch.gateway.splice import Splices
from appswitch.linux.event_loop import EventLoop
from appswitch.peer.header_reader import HeaderReader
from appswitch.table.counters import Counters

log = logging.getLogger("appswitch.gateway")


class Direction:
    """`dialing` counts the connections that are not yet forwarded. `remedy` is the advice logged at the limit."""

    def __init__(self, name: str, limits: DirectionLimits, remedy: str, loop: EventLoop, counters: Counters) -> None:
        self._name, self.limits, self._remedy, self._counters = name, limits, remedy, counters
        self.splices = Splices(loop, counters, limits.pipes)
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
