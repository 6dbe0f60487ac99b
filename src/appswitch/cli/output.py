"""How lists are shown: aligned plain columns, or JSON."""

from __future__ import annotations

import datetime
import os
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from appswitch.cli.main import show
from appswitch.cli.options import Values
from appswitch.text.documents import indented

#: Last columns that are never cut.
_TEXTS = ("VALUE", "RULE", "PROBLEM", "DETAIL")
#: Last columns that continue on further lines. Beside REASON, other cells may be cut.
_WRAPPED = (*_TEXTS, "REASON")
#: Columns that a sentence must have, else it gets lines of its own; how far those are indented.
_LEAST_FOR_TEXT, _INDENT = 16, 4
#: Columns that a cell keeps when it is cut.
_LEAST = 12


def report(values: Values, document: Any, header: Sequence[str], rows: Sequence[Sequence[object]]) -> int:
    """Print the document as JSON if that was asked for, else the table."""
    if values.one("--output") == "json":
        return show(indented(document))
    return show(table(header, rows, terminal_width()))


def report_all(
    values: Values, document: Any, tables: Sequence[tuple[Sequence[str], Sequence[Sequence[object]]]]
) -> int:
    """The document as JSON if that was asked for, else tables with a line between them; empty ones are left out."""
    if values.one("--output") == "json":
        return show(indented(document))
    return show("\n\n".join(table(header, rows, terminal_width()) for header, rows in tables if rows))


def table(header: Sequence[str], rows: Sequence[Sequence[object]], width: int | None = None) -> str:
    """Left-aligned columns, two spaces apart. Lines longer than `width`, if given, are cut and end in `…`.

    Where the last column is what the table is there for (`_TEXTS`), it goes on in further lines, and nothing is cut.
    """
    cells = [list(header), *([printable(cell) for cell in row] for row in rows)]
    return _lines(header, cells, _widths(cells), width)


def narrowed(
    header: Sequence[str],
    rows: Sequence[Sequence[object]],
    spare: Sequence[str],
    width: int | None,
    optional: Sequence[str] = (),
) -> tuple[Sequence[str], Sequence[Sequence[object]]]:
    """The table without the `spare` columns that find no room: empty ones go first. Then the widest cells are cut.

    The `optional` columns are spare only if they are empty.
    """
    if width is None:
        return header, rows
    cells = [list(map(printable, row)) for row in rows]
    empty = {name for at, name in enumerate(header) if all(row[at] == "-" for row in cells)}
    spare = [*(name for name in optional if name in empty), *spare]
    sizes = _fitted(header, _widths([header, *cells]), sorted(spare, key=lambda name: name not in empty), width)
    return [header[at] for at in sizes], [_cut(row, sizes) for row in cells]


def _fitted(header: Sequence[str], widths: Sequence[int], spare: Sequence[str], width: int | None) -> dict[int, int]:
    """The columns that stay, by their places, and their widths."""
    sizes, last = dict(enumerate(widths)), len(header) - 1
    if width is None:
        return sizes
    elastic = header[last] in (*_WRAPPED, "COMMAND")  # `_lines` sees to these
    if elastic:
        sizes[last] = min(sizes[last], _LEAST_FOR_TEXT)
    going = [header.index(name) for name in spare if name in header]
    while sum(sizes.values()) + 2 * (len(sizes) - 1) > width:
        widest = max((at for at in sizes if at != last or not elastic), key=sizes.__getitem__)
        if going:
            del sizes[going.pop(0)]
        elif sizes[widest] > _LEAST and header[last] not in _TEXTS:
            sizes[widest] -= 1
        else:
            break
    return sizes | {last: widths[last]} if elastic and last in sizes else sizes


def _cut(row: Sequence[str], sizes: dict[int, int]) -> list[str]:
    return [row[at] if len(row[at]) <= size else row[at][: size - 1] + "…" for at, size in sizes.items()]


class GrowingTable:
    """A table that is printed while its rows come. The header is repeated when the columns move."""

    def __init__(self, header: Sequence[str], spare: Sequence[str], width: int | None) -> None:
        self._header, self._spare, self._width = header, spare, width
        self._widths = _widths([header])
        self._shown = ""

    def more(self, rows: Sequence[Sequence[object]]) -> str:
        cells: list[Sequence[str]] = [list(map(printable, row)) for row in rows]
        self._widths = list(map(max, self._widths, _widths([self._header, *cells])))
        sizes = _fitted(self._header, self._widths, self._spare, self._width)
        head = _aligned(_cut(self._header, sizes), list(sizes.values()))
        if head != self._shown:
            cells, self._shown = [self._header, *cells], head
        return _lines(self._header, [_cut(row, sizes) for row in cells], list(sizes.values()), self._width)


def _widths(cells: Sequence[Sequence[str]]) -> list[int]:
    return [max(map(len, column)) for column in zip(*cells, strict=True)]


def _lines(header: Sequence[str], cells: Sequence[Sequence[str]], widths: Sequence[int], width: int | None) -> str:
    lines = [_aligned(row, widths) for row in cells]
    if width is None or max(map(len, lines), default=0) <= width:
        return "\n".join(lines)
    if header[-1] in _WRAPPED:
        return "\n".join(_continued(row, widths, width) for row in cells)
    return "\n".join(line if len(line) <= width else line[: width - 1] + "…" for line in lines)


def _aligned(row: Sequence[str], widths: Sequence[int]) -> str:
    return "  ".join(f"{cell:<{size}}" for cell, size in zip(row, widths, strict=True)).rstrip()


def _continued(row: Sequence[str], widths: Sequence[int], width: int) -> str:
    """A row whose last cell goes on below itself, or on lines of its own where there is hardly room beside the rest."""
    import textwrap  # here, for a terminal that is wide enough does without

    *front, last = row
    start = sum(widths[:-1]) + 2 * len(front)
    wrap = partial(textwrap.wrap, break_long_words=False, break_on_hyphens=False)  # paths stay whole
    if width - start >= _LEAST_FOR_TEXT:
        first, *others = wrap(last, width - start) or [""]
        return "\n".join([_aligned([*front, first], widths), *(" " * start + line for line in others)])
    lines = wrap(last, max(width - _INDENT, _LEAST_FOR_TEXT))
    return "\n".join([_aligned(front, widths[:-1]), *(" " * _INDENT + line for line in lines)])


def printable(value: object) -> str:
    """One cell: `-` for nothing, and no control characters (a terminal would obey them)."""
    if value is None or value == "" or value == []:
        return "-"
    text = ",".join(map(str, value)) if isinstance(value, list) else str(value)
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)


def terminal_width() -> int | None:
    """Of the terminal; None when the output goes elsewhere."""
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


def age(seconds: float) -> str:
    """A length of time in its largest unit or two: 45s, 3m20s, 2h5m, 4d3h."""
    left = int(seconds)
    for size, unit, smaller, small_unit in ((86400, "d", 3600, "h"), (3600, "h", 60, "m"), (60, "m", 1, "s")):
        if left >= size:
            rest = left % size // smaller
            return f"{left // size}{unit}{rest}{small_unit}" if rest else f"{left // size}{unit}"
    return f"{left}s"


def age_since(moment: str) -> str:
    """How long an ISO 8601 time is ago."""
    ago = datetime.datetime.now(datetime.UTC) - datetime.datetime.fromisoformat(moment)
    return age(max(0.0, ago.total_seconds()))


def short_time(moment: str) -> str:
    """As `local_time`, without today's date."""
    return local_time(moment).removeprefix(f"{datetime.datetime.now().astimezone():%Y-%m-%d} ")


def local_time(moment: str) -> str:
    """An ISO 8601 time as this place's clocks show it."""
    return datetime.datetime.fromisoformat(moment).astimezone().strftime("%Y-%m-%d %H:%M:%S")
