"""Prints the listings of `services`, `ps` and `denials` as a table or JSON, with --filter, --wide and --watch."""

from __future__ import annotations

import json
import os
import select
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from appswitch.cli import output
from appswitch.cli.main import print_result
from appswitch.cli.options import OUTPUT, RUN_DIR, Option, UsageError, Values, either, suggestion
from appswitch.model import app_tags
from appswitch.model.flow import matches
from appswitch.text.documents import indented

Row = dict[str, Any]

WIDE = Option("--wide", "", "show all columns, even in a narrow terminal")
OPTIONS = (
    Option(
        "--filter",
        "COLUMN=VALUE",
        "only matching rows, such as name=web, tag=tier=db, name='web-*' or port!=80",
        many=True,
    ),
    WIDE,
    Option("--watch", "", "refresh whenever it changes, until Ctrl-C; JSON prints one line each time", short="-w"),
    OUTPUT,
    RUN_DIR,
)
#: Cell functions that show a part of an application as `shop/api`, and hide the tags that mark it as a part.
PART_CELLS: dict[str, Callable[[Row], object]] = {"NAME": app_tags.row_label, "TAGS": app_tags.visible_tags}
#: The columns in which a filter for `shop` also matches `shop/api`.
_LABEL_COLUMNS = "NAME", "PEER_NAME", "CLIENT", "SERVICE"
_WATCH_INTERVAL = 1.0
_CLEAR_SCREEN = "\x1b[H\x1b[J"


class Columns(NamedTuple):
    """The layout of a table. `header`, `droppable` and `optional` are column names separated by spaces.

    A narrow terminal loses the `droppable` columns, in that order, and the `optional` ones if they are empty. A cell is
    the row's value under the column's lowercase name, unless `computed` has a function for it. `sort_key` sorts the
    table, but not JSON. `defaults` pairs columns with values: such a column is omitted if all its cells have that
    value.
    """

    header: str
    droppable: str
    computed: dict[str, Callable[[Row], object]]
    optional: str = ""
    sort_key: Callable[[Row], Any] | None = None
    defaults: tuple[tuple[str, str], ...] = ()

    def cell(self, row: Row, name: str) -> object:
        return self.computed[name](row) if name in self.computed else row[name.lower()]

    def cells(self, rows: Sequence[Row]) -> list[list[object]]:
        names = self.header.split()
        return [[self.cell(row, name) for name in names] for row in rows]

    def table(self, rows: Sequence[Row], width: int | None) -> str:
        omitted = [name for name, value in self.defaults if all(self.cell(row, name) == value for row in rows)]
        names = [name for name in self.header.split() if name not in omitted]
        ordered = sorted(rows, key=self.sort_key) if self.sort_key else rows
        cells = [[self.cell(row, name) for name in names] for row in ordered]
        fitted = output.fit_table(names, cells, self.droppable.split(), width, self.optional.split())
        return output.table(*fitted, width)


def width(values: Values) -> int | None:
    """Return the width that a table must fit, or None for no limit."""
    return None if values.flag(WIDE.name) else output.terminal_width()


def row_filter(columns: Columns, filters: Sequence[str]) -> Callable[[Row], bool]:
    """Compile the --filter options into a predicate on rows. Raises UsageError if one is invalid.

    In each filtered column, a row must match one of the `=` patterns and none of the `!=` patterns.
    """
    names = [name.lower() for name in columns.header.split()]
    conditions: dict[tuple[str, bool], list[str]] = {}
    for text in filters:
        key, equals, pattern = (part.strip() for part in text.lower().partition("="))
        if not equals:
            raise UsageError(f"--filter takes COLUMN=VALUE, as in port=80, not {text!r}")
        column = key.rstrip("! ")
        name = next((name for name in names if name in (column, column + "s")), None)
        if name is None:
            raise UsageError(f"--filter supports {either(names)}, not {column!r}{suggestion(column, names)}")
        conditions.setdefault((name.upper(), not key.endswith("!")), []).append(pattern.strip("'\"") or "-")

    def cell_matches(row: Row, name: str, patterns: list[str]) -> bool:
        cell = row["tags"] if name == "TAGS" else columns.cell(row, name)  # includes the tags that tables hide
        texts = list(map(output.printable, cell if cell and isinstance(cell, list) else [cell]))
        if name in _LABEL_COLUMNS:
            texts = [alias for text in texts for alias in app_tags.aliases(text)]
        return any(matches(pattern, *texts) for pattern in patterns)

    return lambda row: all(
        cell_matches(row, name, patterns) == expected for (name, expected), patterns in conditions.items()
    )


def pause(seconds: float) -> bool:
    """Sleep for `seconds`. Return False immediately if the reader of standard output goes away."""
    poll = select.poll()
    poll.register(1, 0)
    return not poll.poll(seconds * 1000)


def main(values: Values, columns: Columns, fetch: Callable[[], list[Row]], problems: Columns | None = None) -> int:
    """Print the rows from `fetch`, once or for --watch. `problems` lays out a second table, of rows with a PROBLEM."""
    is_selected, watch = row_filter(columns, values.all("--filter")), values.flag("--watch")
    as_json = values.one("--output") == "json"

    def render(rows: list[Row]) -> str:
        if as_json:
            return json.dumps(rows) if watch else indented(rows)
        tables = [columns.table(rows, width(values))]
        if problems and (problem_rows := [row for row in rows if problems.cell(row, "PROBLEM")]):
            tables.append(problems.table(problem_rows, width(values)))
        return "\n\n".join(tables)

    if not watch:
        return print_result(render(list(filter(is_selected, fetch()))))
    previous = None
    while True:
        rows, code = list(filter(is_selected, fetch())), 0
        without_age = [row | {"since_s": None} for row in rows]
        if os.isatty(1) and not as_json:
            code = print_result(_CLEAR_SCREEN + _fit_screen(render(rows)))
        elif without_age != previous:
            code = print_result(render(rows) + ("" if as_json else "\n"))
        previous = without_age
        if code or not pause(_WATCH_INTERVAL):
            return code


def _fit_screen(text: str) -> str:
    """Truncate the text to the terminal's height."""
    lines, max_lines = text.splitlines(), os.get_terminal_size(1).lines - 2
    if max_lines > 0 and len(lines) > max_lines + 1:
        lines[max_lines:] = [f"… and {len(lines) - max_lines} more lines: use --filter"]
    return "\n".join(lines)
