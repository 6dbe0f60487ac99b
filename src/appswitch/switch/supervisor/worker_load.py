"""Measures a worker's recent trapped calls per second. It is sampled only when programs start, so it needs no timer."""

from __future__ import annotations

import time
from collections import deque

from appswitch.table import counters

#: Seconds for which a sample counts.
_WINDOW = 2.0
#: A rate is measured over at least this many seconds, so that a short burst does not count as load.
_MIN_INTERVAL = 0.02


class WorkerLoad:
    """`path` is the worker's file of counters."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._samples: deque[tuple[float, int]] = deque()

    def sample(self) -> float:
        """Take a sample, and return the calls per second since the oldest sample in the window."""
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
        """Discard the samples, because a program that may have made those calls has exited."""
        self._samples.clear()
