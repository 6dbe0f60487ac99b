"""Sums of flows over a length of time."""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass, field
from typing import Any


@dataclass(slots=True)
class Load:
    """`setups`: how many connects took so many microseconds. `reason`: of the last refusal."""

    connects: int = 0
    connects_per_s: float = 0.0
    refusals: int = 0
    refusals_per_s: float = 0.0
    open: int = 0
    reason: str | None = None
    setups: Counter[int] = field(default_factory=Counter)

    def add(self, other: Load) -> None:
        self.connects += other.connects
        self.connects_per_s += other.connects_per_s
        self.refusals += other.refusals
        self.refusals_per_s += other.refusals_per_s
        self.open += other.open
        self.reason = other.reason or self.reason
        self.setups.update(other.setups)

    def packed(self) -> list[Any]:
        counts = self.connects, self.connects_per_s, self.refusals, self.refusals_per_s, self.open
        return [*counts, self.reason, list(self.setups.items())]

    @classmethod
    def of(cls, packed: object) -> Load:
        """ValueError or TypeError."""
        match packed:
            case [int(a), float(b), int(c), float(d), int(e), str() | None as reason, list(setups)] if math.isfinite(
                b + d
            ):
                return cls(a, b, c, d, e, reason, Counter({int(time): int(count) for time, count in setups}))
        raise ValueError("the load is malformed")

    def quantile(self, share: float) -> int | None:
        """The shortest time that this share of the connects did not exceed."""
        left = share * self.setups.total()
        for microseconds in sorted(self.setups):
            left -= self.setups[microseconds]
            if left <= 0:
                return microseconds
        return None

    def document(self) -> dict[str, Any]:
        return {
            "connects": self.connects,
            "connects_per_s": round(self.connects_per_s, 3),
            "refusals": self.refusals,
            "refusals_per_s": round(self.refusals_per_s, 3),
            "reason": self.reason,
            "open": self.open,
            "setup_median_us": self.quantile(0.5),
            "setup_p99_us": self.quantile(0.99),
        }
