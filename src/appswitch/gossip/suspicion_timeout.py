"""The time that a suspected member has to refute the suspicion (Lifeguard, IV.B: dynamic suspicion timeouts)."""

from __future__ import annotations

import math

from appswitch.gossip.settings import Timings


class Suspicion:
    """The deadline of one suspect. It comes closer with each member that confirms the suspicion."""

    def __init__(self, source: str, members: int, timings: Timings, now: float) -> None:
        self._confirmations = timings.suspicion_mult - 2
        if members - 2 < self._confirmations:
            self._confirmations = 0  # the cluster is too small for confirmations
        self._min_timeout = timings.suspicion_mult * max(1.0, math.log10(max(1, members))) * timings.probe_interval
        self._max_timeout = timings.suspicion_max_mult * self._min_timeout
        self._started_at = now
        self._sources = {source}
        self.deadline = now + (self._max_timeout if self._confirmations > 0 else self._min_timeout)

    def confirm(self, source: str) -> bool:
        """Count a confirmation. Return whether to rebroadcast it: its source is new, and more were still needed."""
        if len(self._sources) > self._confirmations or source in self._sources:
            return False
        self._sources.add(source)
        fraction = math.log(len(self._sources)) / math.log(self._confirmations + 1)
        self.deadline = self._started_at + max(
            self._min_timeout, self._max_timeout - fraction * (self._max_timeout - self._min_timeout)
        )
        return True
