"""The TCP connections of one direction, ingress or egress, and their limit."""

from __future__ import annotations

import logging

from appswitch.gateway.limits import Limits
from appswitch.gateway.splice import Splices
from appswitch.linux.event_loop import EventLoop
from appswitch.peer.header_reader import HeaderReader
from appswitch.table.counters import Counters

log = logging.getLogger("appswitch.gateway")


class Direction:
    """`dialing`: connections that are not spliced yet. `remedy`: how to raise the limit."""

    def __init__(self, name: str, limits: Limits, remedy: str, loop: EventLoop, counters: Counters) -> None:
        self._name, self.limits, self._remedy, self._counters = name, limits, remedy, counters
        self.splices = Splices(loop, counters, limits.pipes)
        #: Connections that wait for a header do not count against the limit, so strangers cannot fill that.
        self.headers = HeaderReader(limits.headers)
        self.dialing = 0

    @property
    def open(self) -> int:
        return self.dialing + self.splices.count

    @property
    def is_idle(self) -> bool:
        return not (self.open or self.headers.waiting)

    def has_room(self) -> bool:
        """For one more connection. One through which nothing has passed makes room."""
        limit = self.limits.connections
        if self.open < limit:
            return True
        self._counters.add("gateway_full")
        log.warning(
            "the gateway has reached its limit of %d connections for %s, and resets some: %s",
            limit,
            self._name,
            self._remedy,
        )
        return self.splices.evict()
