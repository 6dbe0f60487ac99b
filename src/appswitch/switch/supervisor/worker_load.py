"""A worker's recent load, from its counter of trapped calls.

It is sampled only when programs start, so that an idle supervisor needs no timer.
"""

from __future__ import annotations

import time
from collections import deque

from appswitch.table import counters

#: Seconds for which a sample counts.
_WINDOW = 2.0
#: A rate is taken over at least so many seconds, so that a few calls in an instant are no load.
_MIN_INTERVAL = 0.02


class WorkerLoad:
    """`path`: the worker's file of counters."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._samples: deque[tuple[float, int]] = deque()

    def sample(self) -> float:
        """Take a sample. Returns the calls per second since the oldest one that counts."""
        now = time.monotonic()
        try:
            calls = counters.read(self._path)["traps"]
        except OSError:  # no descriptor is left, or the run directory is gone
            return 0.0
        self._samples.append((now, calls))
        while self._samples[0][0] < now - _WINDOW:
            self._samples.popleft()
        since, before = self._samples[0]
        return (calls - before) / max(now - since, _MIN_INTERVAL)

    def reset(self) -> None:
        """One of its programs has exited, which may have made those calls."""
        self._samples.clear()
