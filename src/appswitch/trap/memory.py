"""Manages a worker's memory: refuses new connections when it is low, and returns it after a peak.

An OOM kill would not help, because the next worker loads the same connections and needs as much memory.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import Protocol

from appswitch.channel import messages
from appswitch.linux import memory
from appswitch.linux.memory import Room
from appswitch.trap.events import Events
from appswitch.trap.supervisor_link import SupervisorLink

log = logging.getLogger("appswitch.worker")

#: Memory is low if less than a tenth of a limit is free, but 32 MiB is always enough.
_TENTH, _ENOUGH = 10, 32 << 20
#: Seconds for which a check is reused, which is a few hundred connections.
_HOLDS = 0.05
#: Seconds between log lines.
_TELL_EVERY = 60.0
#: With this many connection ends, closed ones are swept after a delay in seconds. Each sweep takes about 10 ms, so the
#: delay doubles up to the maximum.
MANY, FIRST, _LAST = 8192, 10.0, 600.0


def scarce(rooms: Iterable[Room]) -> Room | None:
    """Return the first memory limit that has too little free space, or None."""
    return next((room for room in rooms if room.left < min(room.limit // _TENTH, _ENOUGH)), None)


class Memory:
    """Checks whether this process is running out of memory."""

    __slots__ = ("_groups", "_short", "_told", "_until")

    def __init__(self) -> None:
        self._groups: list[str] | None = None
        self._short, self._until = False, 0.0
        self._told = -_TELL_EVERY

    def short(self) -> bool:
        """Return whether memory is too low for another connection. That is also logged, at a limited rate."""
        now = time.monotonic()
        if now >= self._until:
            self._until = now + _HOLDS
            self._look(now)
        return self._short

    def _look(self, now: float) -> None:
        if self._groups is None:
            self._groups = memory.groups()
        room = scarce(memory.rooms(self._groups))
        self._short = room is not None
        if room is not None and now - self._told >= _TELL_EVERY:
            self._told = now
            log.error(
                "memory is low (%d of %d MiB left): new connections are refused until some is freed",
                room.left >> 20,
                room.limit >> 20,
            )


#: One instance is enough, because a process has one worker.
own = Memory()


class Closable(Protocol):
    """The connection ends that a worker knows (table.ends)."""

    def __len__(self) -> int: ...
    def forget_closed(self) -> None: ...


class GivingBack:
    """Asks the supervisor for a fresh worker when most of many connections have closed.

    Python cannot return their memory to the system, because small objects that are still in use fragment it.
    """

    def __init__(self, events: Events, ends: Closable, supervisor: SupervisorLink) -> None:
        self._events, self._ends, self._supervisor = events, ends, supervisor
        self._pause, self._waiting = FIRST, False

    def look(self) -> None:
        """Schedule a sweep if there are many connections. Call this after connections may have been made."""
        if not self._waiting and len(self._ends) >= MANY:
            self._waiting = True
            self._events.call_later(self._pause, self._see)

    def _see(self) -> None:
        self._waiting = False
        before = len(self._ends)
        with suppress(OSError):  # the kernel cannot list sockets right now
            self._ends.forget_closed()
        if len(self._ends) < before // 4:
            self._supervisor.tell(messages.Renew())
        self._pause = min(2 * self._pause, _LAST)
        self.look()
