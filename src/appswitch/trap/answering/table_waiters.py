"""Resumes connects that wait for a service to appear in the service table, which is polled only while one waits."""

import logging
from collections.abc import Callable
from typing import Final

from appswitch.linux.events.timers import Timer
from appswitch.table.store import Table
from appswitch.trap.events import NOBODY, Events
from appswitch.util.limits.bounded_dict import BoundedDict

log = logging.getLogger("appswitch.worker")

#: Seconds between polls. When a change is on its way, the interval starts at the minimum, and doubles each time.
_POLL_INTERVAL = 0.05
_MIN_POLL_INTERVAL = 0.001

Recheck = Callable[[], bool]  # reads the table again, and returns whether the connect keeps waiting
Key = tuple[int, bytes, int]  # thread, virtual IP and port

#: The maximum number of entries in each dictionary. Interrupted calls may never remove theirs. Beyond it, all calls
#: keep waiting. If a signal interrupts one of the oldest, the program must repeat it, and its timeout starts again.
_MAX_ENTRIES = 1024


class TableWaiters:
    """The connects that wait for the table. `destinations` has each sockaddr by cookie, even after a signal."""

    def __init__(self, events: Events, table: Table) -> None:
        self._events, self._table = events, table
        self._timer = Timer(events, events.owned_by(NOBODY, self._poll))
        self._interval = _POLL_INTERVAL
        self._checks: list[Recheck] = []
        self._seen_version = -1
        self._armed = False
        self._deadlines = BoundedDict[Key, float](_MAX_ENTRIES)
        self.destinations: Final = BoundedDict[int, bytes](_MAX_ENTRIES)
        #: The programs and threads whose parked call has got no answer. If one calls again, a signal has interrupted
        #: it. Each has the children that were running before that signal.
        self.unanswered: Final = BoundedDict[tuple[int, int], list[int]](_MAX_ENTRIES)
        #: Until when a thread that may have been asked to exit waits in the background, by program and thread.
        self.exiting_until: Final = BoundedDict[tuple[int, int], float](_MAX_ENTRIES)

    def deadline_for_thread(self, key: Key, now: float, seconds: float) -> float:
        """Return this thread's deadline. A call that is restarted after a signal keeps its original one."""
        deadline = self._deadlines.get(key, 0.0)
        if deadline <= now:
            deadline = self._deadlines[key] = now + seconds
        return deadline

    def remember(self, cookie: int, raw: bytes) -> None:
        self.destinations[cookie] = raw

    def add(self, check: Recheck) -> None:
        """Call `check` after each change of the table, for as long as it returns True."""
        self._checks.append(self._events.inherit_owner(check))
        self._seen_version = -1  # the table may have changed since the caller read it
        if not self._armed:
            self._arm()

    def recheck(self) -> None:
        """Call all checks at the next poll. Polling then ends if none of them waits any more."""
        self._seen_version = -1

    def expect_change(self) -> None:
        """Poll more often for a moment, because another host has sent a row that a connect waits for."""
        self._interval = _MIN_POLL_INTERVAL
        self._timer.cancel()
        self._arm()

    def forget(self, cookie: int, key: Key | None = None) -> None:
        """Forget a connect that was answered or restarted. With a `key`, also forget its thread's deadline."""
        self.destinations.pop(cookie, None)
        if key is not None:
            self._deadlines.pop(key, None)

    def _arm(self) -> None:
        self._armed = bool(self._checks)
        if self._armed:
            self._timer.start(self._interval)
            self._interval = min(2 * self._interval, _POLL_INTERVAL)

    def _poll(self) -> None:
        version = self._table.version()
        if version != self._seen_version:
            self._seen_version = version
            checks, self._checks = self._checks, []
            self._checks += [check for check in checks if _still_waiting(check)]
        self._arm()


def _still_waiting(check: Recheck) -> bool:
    try:
        return check()
    except Exception:
        log.exception("error in the trap worker; continuing")
        return False
