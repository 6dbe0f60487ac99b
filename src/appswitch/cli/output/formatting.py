"""Formats the output of commands: JSON, or plain tables that adapt to the terminal's width, and their cells."""

import datetime
import json
import os
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from appswitch.cli.main import print_result
from appswitch.cli.output import layout
from appswitch.cli.parsing.options import Values

#: One object of a JSON listing.
Row = dict[str, Any]

#: The layout of a growing table takes this many earlier rows into account, besides its widest cells.
_REMEMBERED_ROWS = 100


class ReportTable(NamedTuple):
    """A table. `droppable` names the columns that a narrow terminal may lose, in that order, separated by spaces."""

    header: Sequence[str]
    rows: Sequence[Sequence[object]]
    droppable: str = ""


def report(
    values: Values, document: Any, header: Sequence[str], rows: Sequence[Sequence[object]], droppable: str = ""
) -> int:
    """Print `document` as JSON if --output asks for it, or else the table. Return the exit code."""
    if values.one("--output") == "json":
        return print_result(json.dumps(document, indent=2))
    return print_result(table(header, rows, terminal_width(), droppable))


def report_all(values: Values, document: Any, tables: Sequence[ReportTable]) -> int:
    """Like `report`, for several tables. Empty ones are omitted."""
    if values.one("--output") == "json":
        return print_result(json.dumps(document, indent=2))
    texts = [table(header, rows, terminal_width(), droppable) for header, rows, droppable in tables if rows]
    return print_result("\n\n".join(texts))


def table(
    header: Sequence[str], rows: Sequence[Sequence[object]], width: int | None = None, droppable: str = ""
) -> str:
    """Format left-aligned columns, two spaces apart. With a `width`, `cli.output.layout` fits them into it."""
    cells = [list(map(printable, row)) for row in rows]
    if width is None:
        widths = _lengths([header, *cells])
        return "\n".join(layout.align(row, widths) for row in (header, *cells))
    sizes = layout.fit(header, cells, width, layout.least_distinctive_first(header, cells, droppable.split()))
    return "\n".join(layout.draw(header, [header, *cells], sizes))


class GrowingTable:
    """A table that is printed as its rows arrive. The header is repeated whenever the layout changes."""

    def __init__(self, header: Sequence[str], droppable: Sequence[str], width: int | None) -> None:
        self._header, self._droppable, self._width = header, droppable, width
        self._widest = [layout.EMPTY] * len(header)
        self._recent: deque[list[str]] = deque(maxlen=_REMEMBERED_ROWS)
        self._last_header = ""

    def add_rows(self, rows: Sequence[Sequence[object]]) -> str:
        """Return the text to print for these new rows."""
        cells = [list(map(printable, row)) for row in rows]
        if not cells and self._last_header:
            return ""
        columns = zip(self._widest, *cells, strict=True)
        self._widest = [max(column, key=lambda cell: (len(cell), cell != layout.EMPTY)) for column in columns]
        header_line, lines = self._format(cells)
        self._recent.extend(cells)
        if header_line != self._last_header:
            lines, self._last_header = [header_line, *lines], header_line
        return "\n".join(lines)

    def _format(self, cells: list[list[str]]) -> tuple[str, list[str]]:
        """Return the header's line, and the lines of these rows."""
        if self._width is None:
            widths = _lengths([self._header, self._widest])
            return layout.align(self._header, widths), [layout.align(row, widths) for row in cells]
        sample = [self._widest, *self._recent, *cells] if cells else []
        sizes = layout.fit(self._header, sample, self._width, self._droppable)
        return "\n".join(layout.draw(self._header, [self._header], sizes)), layout.draw(self._header, cells, sizes)


def _lengths(cells: Sequence[Sequence[str]]) -> list[int]:
    return [max(map(len, column)) for column in zip(*cells, strict=True)]


def printable(value: object) -> str:
    """Format one cell. An empty value becomes `-`. Control characters are escaped, so a terminal cannot act on them."""
    if value is None or value == "" or value in ([], ()):
        return layout.EMPTY
    text = ",".join(map(str, value)) if isinstance(value, list | tuple) else str(value)
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)


def terminal_width() -> int | None:
    """Return the terminal's width, or None if standard output is not a terminal."""
    try:
        return os.get_terminal_size(1).columns or None
    except OSError, ValueError:
        return None


def health(states: Mapping[str, int]) -> str | None:
    """Summarize how many instances are in each state: `up`, `unhealthy`, or `1/3 draining`. None if there are none."""
    total = sum(states.values())
    if len(states) < 2:
        return next(iter(states), None)
    return ", ".join(f"{count}/{total} {state}" for state, count in sorted(states.items()) if state != "up")


def latency(microseconds: int) -> str:
    if microseconds < 1000:
        return f"{microseconds}us"
    return f"{microseconds / 1e3:.1f}ms" if microseconds < 1e6 else f"{microseconds / 1e6:.1f}s"


def age(seconds: float) -> str:
    """Format a duration in its one or two largest units: 45s, 3m20s, 2h5m, 4d3h."""
    total = int(seconds)
    for size, unit, smaller, small_unit in ((86400, "d", 3600, "h"), (3600, "h", 60, "m"), (60, "m", 1, "s")):
        if total >= size:
            rest = total % size // smaller
            return f"{total // size}{unit}{rest}{small_unit}" if rest else f"{total // size}{unit}"
    return f"{total}s"


def age_since(timestamp: str) -> str:
    """Format the time that has passed since an ISO 8601 timestamp."""
    ago = datetime.datetime.now(datetime.UTC) - datetime.datetime.fromisoformat(timestamp)
    return age(max(0.0, ago.total_seconds()))


def short_time(timestamp: str) -> str:
    """Like `local_time`, but omit the date if it is today."""
    return local_time(timestamp).removeprefix(f"{datetime.datetime.now().astimezone():%Y-%m-%d} ")


def local_time(timestamp: str) -> str:
    """Format an ISO 8601 timestamp in the local time zone."""
    return datetime.datetime.fromisoformat(timestamp).astimezone().strftime("%Y-%m-%d %H:%M:%S")
