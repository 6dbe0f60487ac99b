"""The columns of `appswitch top`: how each is formatted and sorted. The live screen and the snapshot both use them."""

from collections.abc import Callable
from typing import Any, NamedTuple

from appswitch.cli.output.formatting import Row, health, latency, printable


def format_rate(value: float) -> str:
    if 0 < value < 0.1:
        return "<0.1"
    return f"{value:.1f}" if 0 < value < 100 else f"{value:.0f}"


class Column(NamedTuple):
    """A column that shows the row's value under `key`. `format_number` is None for a text column."""

    title: str
    key: str
    format_number: Callable[[Any], str] | None = None

    def cell(self, row: Row) -> str:
        # A server outside of AppSwitch is shown by the DNS name that the client has resolved.
        value = (self.key == "name" and row.get("dns_name")) or row[self.key]
        return printable(value) if value is None or self.format_number is None else self.format_number(value)


#: The columns, by the names that `--sort` accepts.
COLUMNS = {
    "name": Column("SERVICE", "name"),
    "host": Column("HOST", "host"),
    "connects": Column("CONNECTS/S", "connects_per_s", format_rate),
    "refusals": Column("REFUSALS/S", "refusals_per_s", format_rate),
    "open": Column("OPEN", "open", str),
    "median": Column("MEDIAN", "setup_median_us", latency),
    "p99": Column("P99", "setup_p99_us", latency),
}
DEFAULT_ORDER = "connects"


def droppable(order: str) -> str:
    """Return the titles of the columns that a narrow terminal may lose, which exclude the one that sorts the rows."""
    return " ".join(COLUMNS[name].title for name in ("median", "p99", "open", "host") if name != order)


def state(row: Row) -> str:
    """Return the STATE cell."""
    return printable(health(row.get("states", {})))


def is_degraded(row: Row) -> bool:
    return any(instance_state != "up" for instance_state in row.get("states", ()))


def sort_rows(rows: list[Row], order: str) -> list[Row]:
    """Sort the rows by the column `order`: text alphabetically, and numbers in descending order."""
    column = COLUMNS[order]
    if column.format_number is None:
        return sorted(rows, key=column.cell)
    return sorted(rows, key=lambda row: (-(row[column.key] or 0), -row["refusals"], -row["open"]))
