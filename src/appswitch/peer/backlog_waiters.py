"""Queues the connects that wait for space in a full accept queue.

The kernel has no event for that, and another process may serve the accept(). So the first waiter of each listener
polls. The others are retried a few at a time, to find those that have given up or can go to another instance. Thousands
of waiters therefore take no more processor time than a hundred.
"""

import itertools
import resource
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from appswitch.linux.events.timers import Timer, Timers
from appswitch.model.service import Service
from appswitch.peer.handoff import ConnectionAddresses

#: Seconds between sweeps, and the longest time between two retries of the first waiter.
RETRY_INTERVAL = 0.2
#: The number of waiters in a process beyond which `has_room` is true only for short lines.
MAX_WAITERS = 65_536
SHORT_LINE = 16
#: Seconds until the first waiter's first retry. The interval doubles while the queue stays full.
_FIRST_INTERVAL = 0.005
#: The number of waiters of one listener that are retried before other events are served.
BATCH = 64


@dataclass(slots=True)
class _Line:
    """The waiters of one listener."""

    poll: Timer
    sweep: Timer
    interval: float
    #: The callbacks by their position, oldest first.
    callbacks: OrderedDict[int, Callable[[], None]] = field(default_factory=OrderedDict)
    #: The same positions, the least recently tried first.
    sweep_order: OrderedDict[int, None] = field(default_factory=OrderedDict)


class BacklogWaiters:
    """Callbacks that wait for space in a listener's queue, by the listener's SO_COOKIE, in FIFO order."""

    def __init__(self, timers: Timers) -> None:
        self._timers = timers
        self._waiting: Final[dict[int, _Line]] = {}
        self._order = itertools.count()
        self._limit = min(MAX_WAITERS, resource.getrlimit(resource.RLIMIT_NOFILE)[0] * 3 // 4)
        #: The position of the waiter whose callback is running, by its listener, until it waits there again.
        self._retrying: dict[int, int] = {}
        #: Whether that callback has waited again, at any listener.
        self._waits_again = False
        #: Each waiting connection's listener row and virtual addresses, by our descriptor of the server's socket.
        self.retained: Final[dict[int, tuple[Service, ConnectionAddresses]]] = {}
        #: The listeners in whose line one waiter is no client, but only observes the queue. It takes no descriptor.
        self.observed: Final[set[int]] = set()

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def __contains__(self, cookie: int) -> bool:
        return cookie in self._waiting

    def has_room(self, cookie: int) -> bool:
        """Return whether the process can spare a descriptor for another client that the kernel cannot hold back."""
        line = self._waiting.get(cookie)
        if line is None or len(line.callbacks) - (cookie in self.observed) < SHORT_LINE:
            return True
        return sum(len(each.callbacks) for each in self._waiting.values()) - len(self.observed) < self._limit

    def retain(
        self, row: Service, server_fd: int, addresses: ConnectionAddresses, callback: Callable[[], None]
    ) -> None:
        """Like `wait`, for an existing connection. Its server socket `server_fd` must stay open until the callback."""
        self.retained[server_fd] = row, addresses

        def release() -> None:
            del self.retained[server_fd]
            callback()

        self.wait(row.cookie, release)

    def wait(self, cookie: int, callback: Callable[[], None]) -> None:
        """Call `callback` when there may be space.

        A callback that waits again keeps its position. Otherwise it could starve in a long line.
        """
        line = self._waiting.get(cookie) or self._add_line(cookie)
        position = self._retrying.pop(cookie, next(self._order))
        line.callbacks[position] = callback
        line.sweep_order[position] = None
        self._waits_again = True

    def wake_one(self, cookie: int) -> None:
        """Wake the first waiter, because a connection was taken from this listener's queue."""
        if cookie in self._waiting:
            self._timers.call_at(0.0, partial(self._retry_first, cookie))

    def _add_line(self, cookie: int) -> _Line:
        line = self._waiting[cookie] = _Line(
            poll=Timer(self._timers, partial(self._poll, cookie)),
            sweep=Timer(self._timers, partial(self._sweep, cookie)),
            # A waiter that alternates between full instances must not poll quickly forever.
            interval=RETRY_INTERVAL if self._retrying else _FIRST_INTERVAL,
        )
        line.poll.start(line.interval)
        line.sweep.start(RETRY_INTERVAL)
        return line

    def _poll(self, cookie: int) -> None:
        line = self._waiting[cookie]
        line.interval = min(2 * line.interval, RETRY_INTERVAL)
        line.poll.start(line.interval)
        self._retry_first(cookie)

    def _retry_first(self, cookie: int) -> None:
        """Retry the waiters in order, until one has to wait again."""
        if (line := self._waiting.get(cookie)) is None:
            return
        for _ in range(BATCH):
            if not self._retry(cookie, next(iter(line.callbacks))) or not line.callbacks:
                return
            line.interval = _FIRST_INTERVAL
            line.poll.start(line.interval)

    def _sweep(self, cookie: int) -> None:
        """Retry a batch of the waiters behind the first. The more of them leave, the sooner the next batch follows."""
        line = self._waiting[cookie]
        line.sweep.start(RETRY_INTERVAL)
        first = next(iter(line.callbacks))
        batch = list(itertools.islice((position for position in line.sweep_order if position != first), BATCH))
        if left := sum(self._retry(cookie, position) for position in batch):
            line.sweep.start(RETRY_INTERVAL * (1 - left / BATCH))

    def _retry(self, cookie: int, position: int) -> bool:
        """Run one waiter's callback, and return whether its wait is over."""
        line = self._waiting[cookie]
        self._retrying[cookie] = position
        self._waits_again = False
        del line.sweep_order[position]
        try:
            line.callbacks[position]()
        finally:
            if self._retrying.pop(cookie, None) is not None:
                del line.callbacks[position]
            if not line.callbacks:
                line.poll.cancel()
                line.sweep.cancel()
                del self._waiting[cookie]
        return not self._waits_again
