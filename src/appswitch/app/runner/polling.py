"""Decides how often the switch is asked about the parts, and when one that does not listen counts as ready."""

from typing import NamedTuple

#: A part that might never listen is ready after _IDLE_TIME seconds without CPU use, or at most _MAX_BUSY_TIME.
_IDLE_TIME = 1.5
_MAX_BUSY_TIME = 15.0
#: Seconds between samples of its CPU use.
SAMPLE_INTERVAL = 0.25
#: Up to this many clock ticks in one sample count as no use.
_IDLE_TICKS = 1
#: Seconds after a part's start for which its ports are watched.
PORT_WATCH_TIME = 30.0
#: Seconds between polls in that time, and after it for a Procfile's servers, if the switch reports no listeners.
_EARLY_PORT_INTERVAL, _LATE_PORT_INTERVAL = 1.0, 3.0
#: The minimum seconds between polls that reports of listeners cause.
_REPORT_INTERVAL = 0.25


def poll_interval(elapsed: float) -> float:
    """Return the seconds until the next poll of the switch: about a tenth of the time since the last change."""
    return min(max(elapsed / 10, 0.015), 0.5)


class PortWatch:
    """Decides when to look for the ports of parts that are ready.

    A switch reports new listeners, and is then asked only after a report. It is polled until the first one has arrived,
    because none reaches a runner in another network namespace.
    """

    def __init__(self) -> None:
        self._has_reports = False
        self._owed_polls = 0
        self._polled_at = 0.0

    def on_report(self) -> float:
        """Note a report, and return the time of the poll for it."""
        self._has_reports = True
        self._owed_polls = 2  # a switch that is adopting the part may list its listeners only at the second
        return self._polled_at + _REPORT_INTERVAL

    def on_poll(self, now: float) -> None:
        self._owed_polls, self._polled_at = max(0, self._owed_polls - 1), now

    def poll_again(self) -> None:
        self._owed_polls = max(1, self._owed_polls)

    def must_poll(self, *, is_wanted: bool) -> bool:
        return self._owed_polls > 0 if self._has_reports else is_wanted

    def interval(self, *, has_recent_start: bool) -> float:
        return _EARLY_PORT_INTERVAL if has_recent_start or self._has_reports else _LATE_PORT_INTERVAL


class CpuActivity(NamedTuple):
    """The CPU use of a starting part, which distinguishes a slow server from a worker that will never listen."""

    started_at: float
    sampled_at: float
    last_busy_at: float
    ticks: int = 0

    def with_sample(self, now: float, ticks: int) -> CpuActivity:
        """Return the state after a new sample of the part's total CPU ticks."""
        was_busy = abs(ticks - self.ticks) > _IDLE_TICKS
        return CpuActivity(self.started_at, now, now if was_busy else self.last_busy_at, ticks)

    @property
    def has_settled(self) -> bool:
        return self.sampled_at - self.last_busy_at >= _IDLE_TIME or self.sampled_at - self.started_at >= _MAX_BUSY_TIME
