"""Two Lifeguard extensions of SWIM that prevent false failures: local health (IV.A) and dynamic suspicion (IV.B)."""

import math

from appswitch.cluster.gossip.settings import Timings


class LocalHealth:
    """Estimates whether this member itself is slow or cut off, as a score from 0 (healthy) to `limit - 1`.

    Acked probes lower it; missed nacks and suspicions of this member raise it.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self.score = 0

    def change(self, delta: int) -> None:
        self.score = max(0, min(self._limit - 1, self.score + delta))

    def scale(self, seconds: float) -> float:
        """Stretch a timeout by the score, because a slow member may itself be the reason why others seem silent."""
        return seconds * (self.score + 1)


class Suspicion:
    """The deadline for a suspected member to refute. It comes closer with each member that confirms the suspicion.

    One probe interval before the deadline, the suspect is asked directly, in case gossip has lost its refutation.
    """

    def __init__(self, source: str, members: int, timings: Timings, now: float) -> None:
        self._needed = timings.suspicion_mult - 2  # the confirmations that bring the timeout down to its minimum
        if members - 2 < self._needed:
            self._needed = 0  # the cluster is too small for confirmations
        self._min_timeout = timings.suspicion_mult * max(1.0, math.log10(max(1, members))) * timings.probe_interval
        self._max_timeout = timings.suspicion_max_mult * self._min_timeout
        self._started_at = now
        self._sources = {source}
        self.deadline = now + (self._max_timeout if self._needed > 0 else self._min_timeout)
        self._answer_time = timings.probe_interval
        self.asked_at: float | None = None
        #: Whether the suspect gets no further chance if it does not answer the last question.
        self.is_last_question = False

    @property
    def due(self) -> float:
        """When to ask the suspect or, once that is done, when to declare it dead."""
        if self.asked_at is None:
            return self.deadline - self._answer_time
        return max(self.deadline, self.asked_at + self._answer_time)

    def shorten(self) -> None:
        """Allow only the minimum time, as if enough members had confirmed the suspicion."""
        self.deadline = self._started_at + self._min_timeout

    def confirm(self, source: str) -> bool:
        """Count a confirmation. Return whether to rebroadcast it: its source is new, and more were still needed."""
        if len(self._sources) > self._needed or source in self._sources:
            return False
        self._sources.add(source)
        fraction = math.log(len(self._sources)) / math.log(self._needed + 1)
        timeout = self._max_timeout - fraction * (self._max_timeout - self._min_timeout)
        self.deadline = min(self.deadline, self._started_at + max(self._min_timeout, timeout))
        return True
