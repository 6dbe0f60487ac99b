"""What `services`, `ps` and `denials` share: --filter, --wide and --watch."""

from __future__ import annotations

import json
import os
import select
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from appswitch.cli import output
from appswitch.cli.main import show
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
#: The cells of programs and services that show an application's parts as `shop/api`.
PART_CELLS: dict[str, Callable[[Row], object]] = {"NAME": app_tags.row_label, "TAGS": app_tags.shown_tags}
#: The columns in which a filter for `shop` also matches `shop/api`.
_LABELS = "NAME", "PEER_NAME", "CLIENT", "SERVICE"
_EVERY = 1.0
_CLEAR = "\x1b[H\x1b[J"


class Columns(NamedTuple):
    """`header` and `spare` are names with spaces between. A narrow terminal loses the spare ones, in their order,
    and the `optional` ones if they are empty. `order` sorts the rows of the table, but not those of JSON.

    A cell is the row's value under the column's name, unless `computed` has a function for it.
    `usual`: columns that the table omits while all their cells have this value.
    """

    header: str
    spare: str
    computed: dict[str, Callable[[Row], object]]
    optional: str = ""
    order: Callable[[Row], Any] | None = None
    usual: tuple[tuple[str, str], ...] = ()

    def cell(self, row: Row, name: str) -> object:
        return self.computed[name](row) if name in self.computed else row[name.lower()]

    def cells(self, rows: Sequence[Row]) -> list[list[object]]:
        names = self.header.split()
        return [[self.cell(row, name) for name in names] for row in rows]

    def table(self, rows: Sequence[Row], width: int | None) -> str:
        omitted = [name for name, value in self.usual if all(self.cell(row, name) == value for row in rows)]
        names = [name for name in self.header.split() if name not in omitted]
        ordered = sorted(rows, key=self.order) if self.order else rows
        cells = [[self.cell(row, name) for name in names] for row in ordered]
        fitted = output.narrowed(names, cells, self.spare.split(), width, self.optional.split())
        return output.table(*fitted, width)


def width(values: Values) -> int | None:
    return None if values.flag(WIDE.name) else output.terminal_width()


def selector(columns: Columns, filters: Sequence[str]) -> Callable[[Row], bool]:
    """A row needs one of the values that are given for each column, and none that follows `!=`. UsageError."""
    names = [name.lower() for name in columns.header.split()]
    wanted: dict[tuple[str, bool], list[str]] = {}
    for text in filters:
        key, equals, pattern = (part.strip() for part in text.lower().partition("="))
        if not equals:
            raise UsageError(f"--filter takes COLUMN=VALUE, as in port=80, not {text!r}")
        word = key.rstrip("! ")
        name = next((name for name in names if name in (word, word + "s")), None)
        if name is None:
            raise UsageError(f"--filter supports {either(names)}, not {word!r}{suggestion(word, names)}")
        wanted.setdefault((name.upper(), not key.endswith("!")), []).append(pattern.strip("'\"") or "-")

    def has(row: Row, name: str, patterns: list[str]) -> bool:
        cell = row["tags"] if name == "TAGS" else columns.cell(row, name)  # also the tags that tables hide
        texts = list(map(output.printable, cell if cell and isinstance(cell, list) else [cell]))
        if name in _LABELS:
            texts = [alias for text in texts for alias in app_tags.aliases(text)]
        return any(matches(pattern, *texts) for pattern in patterns)

    return lambda row: all(has(row, name, patterns) == must for (name, must), patterns in wanted.items())


def pause(seconds: float) -> bool:
    """Wait; False as soon as nobody reads standard output any more."""
    poll = select.poll()
    poll.register(1, 0)
    return not poll.poll(seconds * 1000)


def main(values: Values, columns: Columns, fetch: Callable[[], list[Row]], problems: Columns | None = None) -> int:
    """`problems`: of a second table, for the rows that have something in its last column."""
    wanted, watch = selector(columns, values.all("--filter")), values.flag("--watch")
    as_json = values.one("--output") == "json"

    def text(rows: list[Row]) -> str:
        if as_json:
            return json.dumps(rows) if watch else indented(rows)
        tables = [columns.table(rows, width(values))]
        if problems and (troubled := [row for row in rows if problems.cell(row, "PROBLEM")]):
            tables.append(problems.table(troubled, width(values)))
        return "\n\n".join(tables)

    if not watch:
        return show(text(list(filter(wanted, fetch()))))
    before = None
    while True:
        rows, code = list(filter(wanted, fetch())), 0
        ageless = [row | {"since_s": None} for row in rows]
        if os.isatty(1) and not as_json:
            code = show(_CLEAR + _screenful(text(rows)))
        elif ageless != before:
            code = show(text(rows) + ("" if as_json else "\n"))
        before = ageless
        if code or not pause(_EVERY):
            return code


def _screenful(text: str) -> str:
    lines, room = text.splitlines(), os.get_terminal_size(1).lines - 2
    if room > 0 and len(lines) > room + 1:
        lines[room:] = [f"… and {len(lines) - room} more lines: use --filter"]
    return "\n".join(lines)
