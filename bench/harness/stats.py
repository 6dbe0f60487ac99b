"""Holds the samples of a benchmark run, and computes medians, quantiles and ratios."""

import math
import statistics
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

NOT_MEASURED = "not measured"


class Load(NamedTuple):
    """The result of one run of a client: the requests that it made, and their rate per second."""

    requests: float
    rate: float


@dataclass(frozen=True)
class Figure:
    """The samples of one table cell. If it could not be measured, it has no samples and a reason."""

    samples: tuple[float, ...] = ()
    reason: str = ""

    @property
    def median(self) -> float | None:
        """The median of the samples, or None when there is none."""
        return statistics.median(self.samples) if self.samples else None


MISSING = Figure(reason="not part of this run")


@dataclass
class Results:
    """All figures of one run, by (case, cell, variant), such as ("throughput", "8 KiB", "bridge")."""

    figures: dict[tuple[str, str, str], Figure] = field(default_factory=dict)

    def get(self, case: str, cell: str, variant: str) -> Figure:
        """Return the figure of a cell, or an empty one if the run did not include it."""
        return self.figures.get((case, cell, variant), MISSING)

    def has(self, case: str) -> bool:
        """Return whether a case was part of the run."""
        return any(one == case for one, _, _ in self.figures)

    def cells(self, case: str) -> list[str]:
        """Return the cells of a case that were part of the run."""
        return list(dict.fromkeys(cell for one, cell, _ in self.figures if one == case))

    def variants(self, case: str) -> list[str]:
        """Return the variants of a case that were part of the run."""
        return list(dict.fromkeys(variant for one, _, variant in self.figures if one == case))

    def median(self, case: str, cell: str, variant: str) -> float | None:
        """Return the median of a cell, or None if it was not measured."""
        return self.get(case, cell, variant).median

    def put(self, case: str, cell: str, variant: str, samples: Sequence[float] = (), reason: str = "") -> None:
        """Record a cell: its samples, or the reason why there is none."""
        self.figures[case, cell, variant] = Figure(tuple(samples), "" if samples else reason)

    def add(self, case: str, cell: str, variant: str, sample: float) -> None:
        """Add a sample to a cell."""
        self.put(case, cell, variant, [*self.get(case, cell, variant).samples, sample])

    def ratios(self, case: str, cell: str, above: str, below: str) -> Figure:
        """Divide one variant's samples by another's, round by round, so that drift cancels out."""
        rounds = zip(self.get(case, cell, above).samples, self.get(case, cell, below).samples, strict=False)
        return Figure(tuple(one / other for one, other in rounds))

    def gaps(self) -> Iterator[tuple[str, str, str, str]]:
        """Yield (case, cell, variant, reason) for every cell that was attempted but not measured."""
        for (case, cell, variant), figure in self.figures.items():
            if not figure.samples:
                yield case, cell, variant, figure.reason


def quantile(samples: Sequence[float], share: float) -> float:
    """Return the smallest sample that at least `share` (0 to 1) of the samples do not exceed (nearest rank)."""
    if not samples:
        raise ValueError("no samples")
    ranked = sorted(samples)
    return ranked[max(0, math.ceil(share * len(ranked)) - 1)]


def ratio(above: float | None, below: float | None) -> float | None:
    """Return above / below, or None if either is missing or the divisor is 0."""
    return above / below if above is not None and below else None
