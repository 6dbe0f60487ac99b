"""Formats the output of commands: JSON, or plain tables that adapt to the terminal's width, and their cells."""

from __future__ import annotations

import datetime
import os
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from appswitch.cli.main import print_result
from appswitch.cli.options import Values
from appswitch.text.documents import indented

#: One object of a JSON listing.
Row = dict[str, Any]
#: A table's header and rows.
Table = tuple[Sequence[str], Sequence[Sequence[object]]]

#: A table that ends in one of these text columns never has its cells truncated.
_TEXT_COLUMNS = ("VALUE", "RULE", "PROBLEM", "DETAIL")
#: These last columns wrap onto further lines. With REASON, the other cells may still be truncated.
_WRAPPED_COLUMNS = (*_TEXT_COLUMNS, "REASON")
#: A wrapped text with less than this width goes below its row instead, with this indent.
_MIN_TEXT_WIDTH, _INDENT = 16, 4
#: Truncation never makes a column narrower than this.
_MIN_CELL_WIDTH = 12


def report(values: Values, document: Any, header: Sequence[str], rows: Sequence[Sequence[object]]) -> int:
    """Print `document` as JSON if --output asks for it, or else the table. Return the exit code."""
    if values.one("--output") == "json":
        return print_result(indented(document))
    return print_result(table(header, rows, terminal_width()))


def report_all(values: Values, document: Any, tables: Sequence[Table]) -> int:
    """Like `report`, for several tables. Empty ones are omitted."""
    if values.one("--output") == "json":
        return print_result(indented(document))
    return print_result("\n\n".join(table(header, rows, terminal_width()) for header, rows in tables if rows))


def table(header: Sequence[str], rows: Sequence[Sequence[object]], width: int | None = None) -> str:
    """Format left-aligned columns, two spaces apart. Lines longer than `width` are truncated and end in `…`.

    If the last column is one of `_WRAPPED_COLUMNS`, it is wrapped instead, and nothing is truncated.
    """
    cells = [list(header), *([printable(cell) for cell in row] for row in rows)]
    return _format_lines(header, cells, _widths(cells), width)


def fitted_table(
    header: Sequence[str], rows: Sequence[Sequence[object]], droppable: list[str], width: int, optional: list[str]
) -> str:
    """Format a table to fit `width`: drop `droppable` columns, empty ones first, then truncate the widest cells.

    The `optional` columns are dropped only if they are empty.
    """
    cells = [list(map(printable, row)) for row in rows]
    empty = {name for index, name in enumerate(header) if all(row[index] == "-" for row in cells)}
    drop_order = [name for name in optional + droppable if name in empty]
    drop_order += _least_distinctive_first(header, cells, [name for name in droppable if name not in empty])
    sizes = _fit_columns(header, _widths([header, *cells]), drop_order, width)
    return table([header[index] for index in sizes], [_truncate(row, sizes) for row in cells], width)


def _least_distinctive_first(header: Sequence[str], cells: Sequence[Sequence[str]], names: list[str]) -> list[str]:
    """Move to the end of `names` the columns without which different rows would look the same."""

    def count_distinct(columns: list[int]) -> int:
        return len({tuple(row[index] for index in columns) for row in cells})

    kept, needed = [index for index, name in enumerate(header) if name != "AGE"], []  # an age identifies nothing
    count = count_distinct(kept)
    for name in names:
        others = [index for index in kept if header[index] != name]
        if count_distinct(others) < count:
            needed.append(name)
        else:
            kept = others
    return [name for name in names if name not in needed] + needed


def _fit_columns(
    header: Sequence[str], widths: Sequence[int], droppable: Sequence[str], width: int | None
) -> dict[int, int]:
    """Return the width of each remaining column by its index, after dropping and then narrowing columns to fit."""
    sizes, last = dict(enumerate(widths)), len(header) - 1
    if width is None:
        return sizes
    elastic = header[last] in (*_WRAPPED_COLUMNS, "COMMAND")  # `_format_lines` wraps or truncates these
    if elastic:
        sizes[last] = min(sizes[last], _MIN_TEXT_WIDTH)
    to_drop = [header.index(name) for name in droppable if name in header]
    while sum(sizes.values()) + 2 * (len(sizes) - 1) > width:
        widest = max((index for index in sizes if index != last or not elastic), key=sizes.__getitem__)
        if to_drop:
            del sizes[to_drop.pop(0)]
        elif sizes[widest] > _MIN_CELL_WIDTH and header[last] not in _TEXT_COLUMNS:
            sizes[widest] -= 1
        else:
            break
    if elastic and last in sizes:
        sizes[last] = widths[last]
    return sizes


def _truncate(row: Sequence[str], sizes: dict[int, int]) -> list[str]:
    return [row[index] if len(row[index]) <= size else row[index][: size - 1] + "…" for index, size in sizes.items()]


class GrowingTable:
    """A table that is printed as its rows arrive. The header is repeated whenever the layout changes."""

    def __init__(self, header: Sequence[str], droppable: Sequence[str], width: int | None) -> None:
        self._header, self._droppable, self._width = header, droppable, width
        self._widths = _widths([header])
        self._last_header = ""

    def add_rows(self, rows: Sequence[Sequence[object]]) -> str:
        """Return the text to print for these new rows."""
        cells: list[Sequence[str]] = [list(map(printable, row)) for row in rows]
        self._widths = list(map(max, self._widths, _widths([self._header, *cells])))
        sizes = _fit_columns(self._header, self._widths, self._droppable, self._width)
        header_line = _align_row(_truncate(self._header, sizes), list(sizes.values()))
        if header_line != self._last_header:
            cells, self._last_header = [self._header, *cells], header_line
        return _format_lines(self._header, [_truncate(row, sizes) for row in cells], list(sizes.values()), self._width)


def _widths(cells: Sequence[Sequence[str]]) -> list[int]:
    return [max(map(len, column)) for column in zip(*cells, strict=True)]


def _format_lines(
    header: Sequence[str], cells: Sequence[Sequence[str]], widths: Sequence[int], width: int | None
) -> str:
    lines = [_align_row(row, widths) for row in cells]
    if width is None or max(map(len, lines), default=0) <= width:
        return "\n".join(lines)
    if header[-1] in _WRAPPED_COLUMNS:
        return "\n".join(_wrap_row(row, widths, width) for row in cells)
    return "\n".join(line if len(line) <= width else line[: width - 1] + "…" for line in lines)


def _align_row(row: Sequence[str], widths: Sequence[int]) -> str:
    return "  ".join(f"{cell:<{size}}" for cell, size in zip(row, widths, strict=True)).rstrip()


def _wrap_row(row: Sequence[str], widths: Sequence[int], width: int) -> str:
    """Format a row whose last cell is wrapped in its column, or below the row if that column is too narrow."""
    import textwrap  # imported late, because a wide terminal does not need it

    *front, last = row
    start = sum(widths[:-1]) + 2 * len(front)
    wrap = partial(textwrap.wrap, break_long_words=False, break_on_hyphens=False)  # paths stay whole
    if width - start >= _MIN_TEXT_WIDTH:
        first, *others = wrap(last, width - start) or [""]
        return "\n".join([_align_row([*front, first], widths), *(" " * start + line for line in others)])
    lines = wrap(last, max(width - _INDENT, _MIN_TEXT_WIDTH))
    return "\n".join([_align_row(front, widths[:-1]), *(" " * _INDENT + line for line in lines)])


def printable(value: object) -> str:
    """Format one cell. An empty value becomes `-`. Control characters are escaped, so a terminal cannot act on them."""
    if value is None or value == "" or value in ([], ()):
        return "-"
    text = ",".join(map(str, value)) if isinstance(value, list | tuple) else str(value)
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)


def terminal_width() -> int | None:
    """Return the terminal's width, or None if standard output is not a terminal."""
    try:
        return os.get_terminal_size(1).columns or None
    except (OSError, ValueError):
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
