"""Waits, before a spliced connection is closed, until the peer has acknowledged its last data.

The kernel has no event for this, so the wait polls with exponential backoff.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from appswitch.linux.timers import Timer, Timers

#: Seconds for which data that preceded a reset waits for a receiver that reads none of it.
LINGER_TIMEOUT = 2.0
_FIRST_INTERVAL, _MAX_INTERVAL = 0.001, 0.5


class Linger:
    """Polls `remaining`, which returns the undelivered bytes, and calls `done` with whether all were delivered.

    The wait ends when none remain, or when their number is unchanged for `LINGER_TIMEOUT` and `may_expire` is true.
    """

    def __init__(
        self, timers: Timers, remaining: Callable[[], int], may_expire: Callable[[], bool], done: Callable[[bool], None]
    ) -> None:
        self._remaining, self._may_expire, self._done = remaining, may_expire, done
        self._timer = Timer(timers, self.check)
        self._interval, self._last_remaining, self._deadline = _FIRST_INTERVAL, 0, 0.0

    def check(self) -> None:
        """Poll once, and either finish or schedule the next poll. The first call starts the wait."""
        remaining, now = self._remaining(), time.monotonic()
        if remaining != self._last_remaining:
            self._last_remaining, self._deadline = remaining, now + LINGER_TIMEOUT
        if not remaining or (now >= self._deadline and self._may_expire()):
            self._done(not remaining)
        else:
            self._timer.start(self._interval)
            self._interval = min(2 * self._interval, _MAX_INTERVAL)

    def cancel(self) -> None:
        self._timer.cancel()
