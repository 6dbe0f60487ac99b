"""Estimates whether this gossip member itself is slow or cut off (Lifeguard, IV.A: the local health multiplier)."""

from __future__ import annotations


class LocalHealth:
    """A score from 0 (healthy) to `limit - 1`. Acked probes lower it; missed nacks and suspicions of us raise it."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self.score = 0

    def change(self, delta: int) -> None:
        self.score = max(0, min(self._limit - 1, self.score + delta))

    def scale(self, seconds: float) -> float:
        """Stretch a timeout by the score, because a slow member may itself be the reason why others seem silent."""
        return seconds * (self.score + 1)
