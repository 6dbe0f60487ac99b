"""The gateway's event loop, with timers. An error in one call does not end the others' connections."""

from __future__ import annotations

import heapq
import itertools
import logging
import time
from collections.abc import Callable

from appswitch.linux.event_loop import EventLoop
from appswitch.table.counters import Counters

log = logging.getLogger("appswitch.gateway")


class Loop(EventLoop):
    def __init__(self, counters: Counters) -> None:
        super().__init__()
        self._counters = counters
        self._numbers = itertools.count(1)
        self._moments: list[tuple[float, int]] = []
        self._timers: dict[int, Callable[[], None]] = {}

    def after(self, seconds: float, function: Callable[[], None]) -> int:
        """Returns the timer's number, which is never 0."""
        number = next(self._numbers)
        self._timers[number] = function
        heapq.heappush(self._moments, (time.monotonic() + seconds, number))
        return number

    def cancel(self, timer: int) -> None:
        self._timers.pop(timer, None)

    def step(self) -> None:
        """Call a timer that is due, or wait for events."""
        moments = self._moments
        while moments and moments[0][1] not in self._timers:
            heapq.heappop(moments)
        if not moments:
            self.turn(None)
        elif (left := moments[0][0] - time.monotonic()) > 0:
            self.turn(left)
        else:
            self.call(self._timers.pop(heapq.heappop(moments)[1]))

    def call(self, function: Callable[..., None], *args: int) -> None:
        try:
            function(*args)
        except Exception:
            self._counters.add("faults")
            log.exception("error in the gateway; it goes on")
