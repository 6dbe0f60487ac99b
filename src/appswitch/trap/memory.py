"""What a worker does about its memory: no new connections when little is left, and what they took is given back.

A worker that the kernel kills for want of memory is followed by one that knows the same connections, and needs as much.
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

#: So much is to be left: a tenth of each limit, but no more than this.
_TENTH, _ENOUGH = 10, 32 << 20
#: Seconds for which an answer holds: some hundred connections.
_HOLDS = 0.05
#: Seconds between two lines in the log.
_TELL_EVERY = 60.0
#: With so many ends of connections it is worth a look which are closed, after so many seconds; each look takes some 10
#: ms, so they become fewer.
MANY, FIRST, _LAST = 8192, 10.0, 600.0


def scarce(rooms: Iterable[Room]) -> Room | None:
    """The first of them in which too little is left."""
    return next((room for room in rooms if room.left < min(room.limit // _TENTH, _ENOUGH)), None)


class Memory:
    """This process's."""

    __slots__ = ("_groups", "_short", "_told", "_until")

    def __init__(self) -> None:
        self._groups: list[str] | None = None
        self._short, self._until = False, 0.0
        self._told = -_TELL_EVERY

    def short(self) -> bool:
        """Is there too little left for another connection? Said in the log, too."""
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


#: A worker is a process.
own = Memory()


class Closable(Protocol):
    """The ends of connections that a worker knows (table.ends)."""

    def __len__(self) -> int: ...
    def forget_closed(self) -> None: ...


class GivingBack:
    """When most of many connections have been closed, has a new worker follow this one: the memory that Python had for
    them stays in pieces, each held by some small thing that is in use.
    """

    def __init__(self, events: Events, ends: Closable, supervisor: SupervisorLink) -> None:
        self._events, self._ends, self._supervisor = events, ends, supervisor
        self._pause, self._waiting = FIRST, False

    def look(self) -> None:
        """Connections may have been made."""
        if not self._waiting and len(self._ends) >= MANY:
            self._waiting = True
            self._events.call_later(self._pause, self._see)

    def _see(self) -> None:
        self._waiting = False
        before = len(self._ends)
        with suppress(OSError):  # the kernel cannot tell just now
            self._ends.forget_closed()
        if len(self._ends) < before // 4:
            self._supervisor.tell(messages.Renew())
        self._pause = min(2 * self._pause, _LAST)
        self.look()
