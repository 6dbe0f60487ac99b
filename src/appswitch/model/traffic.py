"""Sums of flows over a length of time."""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass, field, replace
from typing import Any

_DETAILS: dict[str, Any] = {"denied": int, "unresolved": int, "refused_port": int | None, "dns_name": str | None}


@dataclass(slots=True)
class Load:
    """`setups`: how many connects took so many microseconds. `reason`, `refused_port`: of the last refusal.

    `denied` and `unresolved` are parts of `refusals`.
    """

    connects: int = 0
    connects_per_s: float = 0.0
    refusals: int = 0
    refusals_per_s: float = 0.0
    open: int = 0
    reason: str | None = None
    setups: Counter[int] = field(default_factory=Counter)
    denied: int = 0
    unresolved: int = 0
    refused_port: int | None = None
    dns_name: str | None = None

    def add(self, other: Load) -> None:
        self.connects += other.connects
        self.connects_per_s += other.connects_per_s
        self.refusals += other.refusals
        self.refusals_per_s += other.refusals_per_s
        self.open += other.open
        self.denied += other.denied
        self.unresolved += other.unresolved
        self.dns_name = other.dns_name or self.dns_name
        if other.reason:
            self.reason, self.refused_port = other.reason, other.refused_port
        self.setups.update(other.setups)

    def packed(self) -> list[Any]:
        counts = self.connects, self.connects_per_s, self.refusals, self.refusals_per_s, self.open
        return [*counts, self.reason, list(self.setups.items())]

    def details(self) -> dict[str, Any]:
        """What hosts send beside `packed`, whose form version 0.2.0 fixes."""
        return {key: getattr(self, key) for key in _DETAILS}

    def with_details(self, details: dict[str, Any]) -> Load:
        """Raises TypeError if they are malformed."""
        known = {key: details[key] for key in _DETAILS if key in details}
        if not all(isinstance(value, _DETAILS[key]) for key, value in known.items()):
            raise TypeError("the load's details are malformed")
        return replace(self, **known)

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
            **self.details(),
        }
