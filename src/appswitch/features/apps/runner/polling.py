"""Decides how often starting parts are observed, and when one that does not listen counts as ready."""

from __future__ import annotations

from typing import NamedTuple

#: A part that might never listen is ready after _IDLE_TIME seconds without CPU use, or at most _MAX_BUSY_TIME.
_IDLE_TIME = 1.5
_MAX_BUSY_TIME = 15.0
#: Seconds between samples of its CPU use.
SAMPLE_INTERVAL = 0.25
#: Up to this many clock ticks in one sample count as no use.
_IDLE_TICKS = 1


def poll_interval(elapsed: float) -> float:
    """Return the seconds until the next poll of the switch: about a tenth of the time since the last change."""
    return min(max(elapsed / 10, 0.015), 0.5)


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
