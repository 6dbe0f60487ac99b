"""Resumes connects that wait for a service to appear. The table's version is polled only while one is waiting."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final

from appswitch.table.store import Table
from appswitch.trap.events import Events

log = logging.getLogger("appswitch.worker")

_LOOK_EVERY = 0.05

Look = Callable[[], bool]
"""Looks at the table again; whether it goes on waiting."""


Key = tuple[int, bytes, int]
"""Thread, virtual IP and port."""
#: The maximum number of entries in each dictionary. Interrupted calls may never remove theirs.
_KEPT = 1024
#: Seconds for which connects do not wait again for a port that did not appear.
_NOBODY = 10.0


class TableWaiters:
    """The connects that wait for the table to change, and their deadlines.

    `held` has the destination of each such connect by socket cookie, including those that a signal has interrupted.
    """

    def __init__(self, events: Events, table: Table) -> None:
        self._events, self._table = events, table
        self._looks: list[Look] = []
        self._seen = -1
        self._armed = False
        self._deadlines: dict[Key, float] = {}
        self._nobody: dict[tuple[bytes, int], float] = {}
        self.held: Final[dict[int, bytes]] = {}

    def until(self, key: Key, now: float, seconds: float) -> float:
        """Return this thread's deadline. A call that is restarted after a signal keeps its original one."""
        deadline = self._deadlines.get(key, 0.0)
        if deadline <= now:
            _make_room(self._deadlines)
            deadline = self._deadlines[key] = now + seconds
        return deadline

    def until_known(self, vip: bytes, port: int, now: float, seconds: float) -> float:
        """Return the deadline for an unknown port's row. It is rarely renewed, so that refused connects stay fast."""
        deadline = self._nobody.get((vip, port), 0.0)
        if deadline + _NOBODY <= now:
            _make_room(self._nobody)
            deadline = self._nobody[vip, port] = now + seconds
        return deadline

    def somebody_came(self, vip: bytes, port: int) -> None:
        """Reset a port's deadline because its row arrived, so that its next listener is waited for too."""
        self._nobody.pop((vip, port), None)

    def somebody_is_there(self, vip: bytes, port: int, deadline: float) -> None:
        """Extend a port's deadline, because its host has confirmed that it has a listener."""
        self._nobody[vip, port] = deadline

    def hold(self, cookie: int, raw: bytes) -> None:
        _make_room(self.held)
        self.held[cookie] = raw

    def add(self, look: Look) -> None:
        """Call `check` after each change of the table, for as long as it returns True."""
        self._looks.append(look)
        self._seen = -1  # the table may have changed since the caller read it
        if not self._armed:
            self._arm()

    def forget(self, cookie: int, key: Key | None = None) -> None:
        """Forget a connect that was answered or restarted."""
        self.held.pop(cookie, None)
        if key is not None:
            self._deadlines.pop(key, None)

    def _arm(self) -> None:
        self._armed = bool(self._looks)
        if self._armed:
            self._events.call_later(_LOOK_EVERY, self._look)

    def _look(self) -> None:
        version = self._table.version()
        if version != self._seen:
            self._seen = version
            looks, self._looks = self._looks, []
            self._looks += [look for look in looks if _goes_on(look)]
        self._arm()


def _make_room(kept: dict[Any, Any]) -> None:
    if len(kept) >= _KEPT:
        del kept[next(iter(kept))]


def _goes_on(look: Look) -> bool:
    try:
        return look()
    except Exception:
        log.exception("error in the trap worker; continuing")
        return False
