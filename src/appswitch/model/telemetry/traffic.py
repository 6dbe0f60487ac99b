"""Totals of connections and refusals over a period of time, as the API and the web UI's map report them."""

import math
from collections import Counter
from dataclasses import dataclass, field, replace
from typing import Any

from appswitch.util.previous_release import TRAFFIC_DETAILS


@dataclass(slots=True)
class TrafficLoad:
    """The traffic between a client and a service. The fields in TRAFFIC_DETAILS are sent by name.

    `setups` is a histogram of connect times in microseconds. `reason` and `refused_port` describe the last refusal.
    `denied` and `unresolved` are included in `refusals`.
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

    def add(self, other: TrafficLoad) -> None:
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
        """Return the list that is sent to other hosts."""
        counts = self.connects, self.connects_per_s, self.refusals, self.refusals_per_s, self.open
        return [*counts, self.reason, list(self.setups.items())]

    def details(self) -> dict[str, Any]:
        """Return the fields that hosts send beside `packed`."""
        return {key: getattr(self, key) for key in TRAFFIC_DETAILS}

    def with_details(self, details: dict[str, Any]) -> TrafficLoad:
        """Return a copy with the fields of `details`. Raises TypeError if they are malformed."""
        supported = {key: details[key] for key in TRAFFIC_DETAILS if key in details}
        if not all(isinstance(value, TRAFFIC_DETAILS[key]) for key, value in supported.items()):
            raise TypeError("the load's details are malformed")
        return replace(self, **supported)

    @classmethod
    def from_packed(cls, packed: object) -> TrafficLoad:
        """Parse the result of `packed`. Raises ValueError or TypeError if it is malformed."""
        match packed:
            case [int(connects), float(connect_rate), int(refusals), float(refusal_rate), int(opened), reason, setups]:
                has_finite_rates = math.isfinite(connect_rate + refusal_rate)
                if has_finite_rates and isinstance(reason, str | None) and isinstance(setups, list):
                    histogram = Counter({int(time): int(count) for time, count in setups})
                    return cls(connects, connect_rate, refusals, refusal_rate, opened, reason, histogram)
        raise ValueError("the load is malformed")

    def quantile(self, share: float) -> int | None:
        """Return the connect time in microseconds that this share of the connects did not exceed, or None if empty."""
        remaining = share * self.setups.total()
        for microseconds in sorted(self.setups):
            remaining -= self.setups[microseconds]
            if remaining <= 0:
                return microseconds
        return None
