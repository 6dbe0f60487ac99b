"""The columns of `appswitch top`, and its orders."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from appswitch.cli.output import health, printable

Row = dict[str, Any]


def rate(value: float) -> str:
    if 0 < value < 0.1:
        return "<0.1"
    return f"{value:.1f}" if 0 < value < 100 else f"{value:.0f}"


def _duration(microseconds: int) -> str:
    if microseconds < 1000:
        return f"{microseconds}us"
    return f"{microseconds / 1e3:.1f}ms" if microseconds < 1e6 else f"{microseconds / 1e6:.1f}s"


class Column(NamedTuple):
    """`number` writes its value; a column without it holds text."""

    title: str
    key: str
    number: Callable[[Any], str] | None = None

    def cell(self, row: Row) -> str:
        value = (self.key == "name" and row.get("dns_name")) or row[self.key]
        return printable(value) if value is None or self.number is None else self.number(value)


#: By the names that `--sort` takes.
COLUMNS = {
    "name": Column("SERVICE", "name"),
    "host": Column("HOST", "host"),
    "connects": Column("CONNECTS/S", "connects_per_s", rate),
    "refusals": Column("REFUSALS/S", "refusals_per_s", rate),
    "open": Column("OPEN", "open", str),
    "median": Column("MEDIAN", "setup_median_us", _duration),
    "p99": Column("P99", "setup_p99_us", _duration),
}
USUAL_ORDER = "connects"


def state(row: Row) -> str:
    """The STATE cell. A switch of version 0.2.0 reports no states."""
    return printable(health(row.get("states", {})))


def is_troubled(row: Row) -> bool:
    return any(name != "up" for name in row.get("states", ()))


def in_order(rows: list[Row], order: str) -> list[Row]:
    """Text by the alphabet, numbers from the largest."""
    column = COLUMNS[order]
    if column.number is None:
        return sorted(rows, key=column.cell)
    return sorted(rows, key=lambda row: (-(row[column.key] or 0), -row["refusals"], -row["open"]))
