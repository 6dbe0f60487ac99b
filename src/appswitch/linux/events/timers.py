"""Timers on the monotonic clock, for every event loop but the router's (asyncio)."""

import heapq
import itertools
import time
from collections.abc import Callable
from typing import Final

Callback = Callable[[], object]

#: Cancelled timers that may stay in the heap before it is rebuilt.
_MAX_CANCELLED = 1024
#: Seconds. epoll_wait(2) takes about 24 days at most; a program's timeout may be longer.
_MAX_TIMEOUT = 1e6
#: The positions in an entry of the heap. It is a plain tuple, which is cheaper than a named one.
_DEADLINE: Final = 0
_ID: Final = 1


class Timers:
    """The base of an event loop, which sleeps for `next_timeout` and then calls `run_timers`."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self.now = clock
        #: A heap of (deadline, id), which the worker's C code reads too. Its first timer is never a cancelled one.
        self._timers: Final[list[tuple[float, int]]] = []
        self._scheduled: dict[int, Callback] = {}
        self._timer_ids = itertools.count(1)

    def call_at(self, deadline: float, callback: Callback) -> int:
        """Schedule a callback, and return a positive ID for `cancel`."""
        timer = next(self._timer_ids)
        self._scheduled[timer] = callback
        heapq.heappush(self._timers, (deadline, timer))
        return timer

    def call_later(self, seconds: float, callback: Callback) -> int:
        return self.call_at(self.now() + seconds, callback)

    def cancel(self, timer: int) -> None:
        """Cancel a timer, so that the loop does not wake up for it. An unknown or expired ID is ignored."""
        heap, scheduled = self._timers, self._scheduled
        scheduled.pop(timer, None)
        while heap and heap[0][_ID] not in scheduled:
            heapq.heappop(heap)
        if len(heap) > 2 * len(scheduled) + _MAX_CANCELLED:
            heap[:] = [item for item in heap if item[_ID] in scheduled]
            heapq.heapify(heap)

    def next_timeout(self) -> float | None:
        """Return the seconds until the next timer, or None if there is none."""
        return min(max(0.0, self._timers[0][_DEADLINE] - self.now()), _MAX_TIMEOUT) if self._timers else None

    def run_timers(self, now: float) -> None:
        while self._timers and self._timers[0][_DEADLINE] <= now:
            timer = self._timers[0][_ID]
            callback = self._scheduled[timer]
            self.cancel(timer)
            self._fire(callback)

    def _fire(self, callback: Callback) -> None:
        callback()


class Timer:
    """One callback that is scheduled at most once at a time."""

    def __init__(self, timers: Timers, callback: Callback) -> None:
        self._timers, self._callback, self._id = timers, callback, 0

    @property
    def pending(self) -> bool:
        return self._id in self._timers._scheduled

    def start(self, seconds: float) -> None:
        """Schedule the callback after `seconds`, replacing any earlier deadline."""
        self.start_at(self._timers.now() + seconds)

    def start_at(self, deadline: float) -> None:
        self.cancel()
        self._id = self._timers.call_at(deadline, self._callback)

    def cancel(self) -> None:
        self._timers.cancel(self._id)
