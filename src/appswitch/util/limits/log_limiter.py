"""Limits the rate of log lines and flow records, so that a port scan or a lasting failure cannot fill the log."""

from collections.abc import Hashable

INTERVAL = 60.0  # seconds for which a logged line suppresses repeats, and counts against BURST
BURST = 20  # lines per source and interval


class LogLimiter:
    """Admits each subject once per interval, and at most `burst` subjects for each source.

    Each source, such as a program or a user, has its own limit. The source is None if there is only one.
    """

    def __init__(self, interval: float = INTERVAL, burst: int = BURST) -> None:
        self._interval = interval
        self._burst = burst
        self._logged: dict[int | None, dict[Hashable, float]] = {}

    def should_log(self, source: int | None, subject: Hashable, now: float) -> bool:
        """Return whether to log `subject` for this source, and count it if so. `now` is in monotonic seconds."""
        logged = self._logged.setdefault(source, {})
        for expired in [key for key, logged_at in logged.items() if now - logged_at >= self._interval]:
            del logged[expired]
        if subject in logged or len(logged) >= self._burst:
            return False
        logged[subject] = now
        return True

    def has_logged(self, source: int | None, subject: Hashable, now: float) -> bool:
        """Return whether `subject` was logged for this source within the interval."""
        logged_at = self._logged.get(source, {}).get(subject)
        return logged_at is not None and now - logged_at < self._interval

    def forget(self, source: int) -> None:
        self._logged.pop(source, None)
