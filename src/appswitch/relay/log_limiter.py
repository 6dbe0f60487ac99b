"""Rate-limits log lines and flow records for each program, so that a port scan cannot fill the log."""

from __future__ import annotations

from collections.abc import Hashable

INTERVAL = 60.0  # seconds for which a logged line suppresses repeats, and counts against BURST
BURST = 20  # lines per program and interval


class LogLimiter:
    """Remembers each program's recently logged subjects, at most `burst` of them."""

    def __init__(self, interval: float = INTERVAL, burst: int = BURST) -> None:
        self._interval, self._burst = interval, burst
        self._logged: dict[int | None, dict[Hashable, float]] = {}

    def should_log(self, program: int | None, subject: Hashable, now: float) -> bool:
        """Return whether to log `subject` for this program, and count it if so. `now` is in monotonic seconds."""
        logged = self._logged.setdefault(program, {})
        for expired in [key for key, logged_at in logged.items() if now - logged_at >= self._interval]:
            del logged[expired]
        if subject in logged or len(logged) >= self._burst:
            return False
        logged[subject] = now
        return True

    def has_logged(self, program: int | None, subject: Hashable, now: float) -> bool:
        """Return whether `subject` was logged for this program within the interval."""
        logged_at = self._logged.get(program, {}).get(subject)
        return logged_at is not None and now - logged_at < self._interval

    def forget(self, program: int) -> None:
        self._logged.pop(program, None)
