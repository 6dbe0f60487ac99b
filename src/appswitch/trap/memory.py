"""Manages a worker's memory: refuses new connections when it is low, and returns it after a peak.

An OOM kill would not help, because the next worker loads the same connections and needs as much memory.
"""

import gc
import logging
import time
from collections.abc import Callable, Iterable, Sized
from contextlib import suppress

from appswitch.control.channel import messages
from appswitch.linux.host import memory
from appswitch.linux.host.memory import Headroom
from appswitch.table.connections.ends import SocketRecords
from appswitch.trap.events import NOBODY, Events
from appswitch.trap.supervisor_link import SupervisorLink
from appswitch.util.limits.log_limiter import LogLimiter

log = logging.getLogger("appswitch.worker")

#: Memory is low if less than a tenth of a limit is free, but 32 MiB is always enough.
_RESERVE_DIVISOR = 10
_MAX_RESERVE = 32 << 20
#: Seconds for which a check is reused, which is a few hundred connections.
_CHECK_INTERVAL = 0.05
#: Once the worker has MANY_ENDS records of connected sockets, those of closed ones are swept after a delay in seconds.
#: Each sweep takes about 10 ms, so the delay doubles up to the maximum.
MANY_ENDS = 8192
FIRST_SWEEP_DELAY = 10.0
#: The longest time, in seconds, until a worker with many connections looks for closed ones.
_MAX_SWEEP_DELAY = 600.0
#: Garbage is collected after this many programs have exited, and one more for each _ENDS_PER_EXIT connections.
_EXITS_PER_COLLECTION = 64
_ENDS_PER_EXIT = 256


def first_low(limits: Iterable[Headroom]) -> Headroom | None:
    low = (room for room in limits if room.available < min(room.limit // _RESERVE_DIVISOR, _MAX_RESERVE))
    return next(low, None)


class MemoryMonitor:
    __slots__ = ("_groups", "_log_limiter", "_low", "_until")

    def __init__(self) -> None:
        self._groups: list[str] | None = None  # this process's cgroups, once they are read
        self._low = False  # the last result
        self._until = 0.0  # when that expires
        self._log_limiter = LogLimiter()

    def is_low(self) -> bool:
        """Return whether memory is too low for another connection. That is also logged, at a limited rate."""
        now = time.monotonic()
        if now >= self._until:
            self._until = now + _CHECK_INTERVAL
            self._check(now)
        return self._low

    def _check(self, now: float) -> None:
        if self._groups is None:
            self._groups = memory.groups()
        headroom = first_low(memory.headrooms(self._groups))
        self._low = headroom is not None
        if headroom is not None and self._log_limiter.should_log(None, "low", now):
            log.error(
                "memory is low (%d of %d MiB left): new connections are refused until some is freed",
                headroom.available >> 20,
                headroom.limit >> 20,
            )


#: One instance is enough, because a process has one worker.
monitor = MemoryMonitor()


class MemoryReclaimer:
    """Asks the supervisor for a fresh worker when most of many connections have closed.

    Python cannot return their memory to the system, because small objects that are still in use fragment it.
    """

    def __init__(self, events: Events, ends: SocketRecords, supervisor: SupervisorLink) -> None:
        self._events = events
        self._ends = ends
        self._supervisor = supervisor
        self._delay = FIRST_SWEEP_DELAY
        self._scheduled = False

    def schedule(self) -> None:
        """Schedule a sweep if there are many connections. Call this after connections may have been made."""
        if not self._scheduled and len(self._ends) >= MANY_ENDS + self._ends.spare_slots:
            self._scheduled = True
            self._events.call_later(self._delay, self._events.owned_by(NOBODY, self._sweep))

    def _sweep(self) -> None:
        self._scheduled = False
        before = len(self._ends)
        with suppress(OSError):  # the kernel cannot list sockets right now
            self._ends.forget_closed()
        if len(self._ends) < before // 4:
            self._supervisor.send(messages.Renew())
        self._delay = min(2 * self._delay, _MAX_SWEEP_DELAY)
        self.schedule()


class ExitCollector:
    """Frees what exited programs leave behind: their cached routes, and their records, which have reference cycles.

    The worker's garbage collector runs too rarely for that, above all for a program that has outlived a collection.
    """

    def __init__(self, ends: Sized, programs: Sized, forget_routes: Callable[[], None]) -> None:
        self._ends = ends
        self._programs = programs
        self._forget_routes = forget_routes
        self._exits = 0

    def on_exit(self) -> None:
        """Count an exit. A collection takes longer the more is alive, so it then waits for more exits."""
        self._exits += 1
        if self._exits >= _EXITS_PER_COLLECTION + len(self._programs) + len(self._ends) // _ENDS_PER_EXIT:
            self._exits = 0
            self._forget_routes()
            gc.collect()
