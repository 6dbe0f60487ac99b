"""Prints listings as a table or JSON.

`show` prints current state, for `services`, `ps` and `denials`, with --filter and --watch. `show_history` prints the
last N entries, for `flows` and `events`, and with --follow polls for new ones.
"""

import json
import os
import select
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from appswitch.cli.ask import ask
from appswitch.cli.main import print_result, warn
from appswitch.cli.output import formatting
from appswitch.cli.output.formatting import Row
from appswitch.cli.output.repeats import FlowRepeats
from appswitch.cli.parsing.options import OUTPUT, RUN_DIR, Option, UsageError, Values, either, suggestion
from appswitch.control.requests import HistoryQuery
from appswitch.model.apps import app_tags
from appswitch.model.telemetry.flow import DEFAULT_LIMIT, MAX_LIMIT, matches
from appswitch.util.text.names import merge_omissions
from appswitch.util.text.number import whole

#: Maps column names to the functions that compute their cells.
Cells = dict[str, Callable[[Row], object]]

WIDE = Option("--wide", "", "show all columns, even in a narrow terminal")
_FILTER_HELP = "only matching rows, such as name=web, tag=tier=db, name='web-*' or port!=80"
OPTIONS = (
    Option("--filter", "COLUMN=VALUE", _FILTER_HELP, many=True),
    WIDE,
    Option("--watch", "", "refresh whenever it changes, until Ctrl-C; JSON prints one line each time", short="-w"),
    OUTPUT,
    RUN_DIR,
)
#: Cell functions that name a part (an entry of an application file) as `shop/api`, and hide the tags that mark it.
PART_CELLS: Cells = {"NAME": app_tags.row_label, "TAGS": app_tags.visible_tags}
#: The columns in which a filter for `shop` also matches `shop/api`.
_LABEL_COLUMNS = "NAME", "PEER_NAME", "CLIENT", "SERVICE"
_WATCH_INTERVAL = 1.0
_CLEAR_SCREEN = "\x1b[H\x1b[J"
FOLLOW = Option("--follow", "", "keep printing new ones until Ctrl-C", short="-f")
HISTORY_OPTIONS = (
    Option("--since", "TIME", "only those of the last 30s, 10m, 1h30m, 2d, …"),
    Option("--last", "N", f"at most the last N (default: {DEFAULT_LIMIT}; with --since {MAX_LIMIT})", short="-n"),
    FOLLOW,
    WIDE,
    OUTPUT,
    RUN_DIR,
)
#: Seconds between two polls of --follow.
POLL_INTERVAL = 0.25
_MAX_SINCE = 1e12


class Columns(NamedTuple):
    """The columns of a table. `header` and `droppable` are column names separated by spaces.

    A narrow terminal loses the `droppable` columns, in that order. A cell is the row's value under the column's
    lowercase name, unless `computed` has a function for it. In a terminal, those of `brief` take precedence. `sort_key`
    sorts the table, but not JSON. `defaults` pairs columns with values: a column with only that value is omitted.
    """

    header: str
    droppable: str
    computed: Cells
    brief: Cells = {}
    sort_key: Callable[[Row], Any] | None = None
    defaults: tuple[tuple[str, object], ...] = ()

    def cell(self, row: Row, name: str) -> object:
        return self.computed[name](row) if name in self.computed else row[name.lower()]

    def cells(self, rows: Sequence[Row]) -> list[list[object]]:
        names = self.header.split()
        return [[self.cell(row, name) for name in names] for row in rows]

    def table(self, rows: Sequence[Row], width: int | None) -> str:
        omitted = [name for name, value in self.defaults if all(self.cell(row, name) == value for row in rows)]
        names = [name for name in self.header.split() if name not in omitted]
        ordered = sorted(rows, key=self.sort_key) if self.sort_key else rows
        shown = self if width is None else self._replace(computed=self.computed | self.brief)
        return formatting.table(
            names, [[shown.cell(row, name) for name in names] for row in ordered], width, self.droppable
        )


def width(values: Values) -> int | None:
    """Return the width that a table must fit, or None for no limit."""
    return None if values.flag(WIDE.name) else formatting.terminal_width()


def row_filter(columns: Columns, filters: Sequence[str]) -> Callable[[Row], bool]:
    """Compile the --filter options into a predicate on rows. Raises UsageError if one is invalid.

    In each filtered column, a row must match one of the `=` patterns and none of the `!=` patterns.
    """
    names = [name.lower() for name in columns.header.split()]
    conditions: dict[tuple[str, bool], list[str]] = {}  # (column, whether it must match) -> patterns
    for text in filters:
        key, equals, pattern = (part.strip() for part in text.lower().partition("="))
        if not equals:
            raise UsageError(f"--filter takes COLUMN=VALUE, as in port=80, not {text!r}")
        column = key.rstrip("! ")
        name = next((name for name in names if name in (column, column + "s")), None)
        if name is None:
            raise UsageError(f"--filter supports {either(names)}, not {column!r}{suggestion(column, names)}")
        must_match = not key.endswith("!")
        conditions.setdefault((name.upper(), must_match), []).append(pattern.strip("'\"") or "-")  # "-": an empty cell

    def cell_matches(row: Row, name: str, patterns: list[str]) -> bool:
        cell = row["tags"] if name == "TAGS" else columns.cell(row, name)  # includes the tags that tables hide
        texts = list(map(formatting.printable, cell if cell and isinstance(cell, list) else [cell]))
        if name in _LABEL_COLUMNS:
            texts = [alias for text in texts for alias in app_tags.aliases(text)]
        return any(matches(pattern, *texts) for pattern in patterns)

    return lambda row: all(cell_matches(row, name, texts) == must for (name, must), texts in conditions.items())


def pause(seconds: float) -> bool:
    """Sleep for `seconds`. Return False immediately if the reader of standard output goes away."""
    poll = select.poll()
    poll.register(1, 0)  # poll(2) reports a closed pipe even if no event is requested
    return not poll.poll(seconds * 1000)


def show(values: Values, columns: Columns, fetch: Callable[[], list[Row]], problems: Columns | None = None) -> int:
    """Print the rows from `fetch`, once or for --watch. `problems` lays out a second table, of rows with a PROBLEM."""
    is_selected, watch = row_filter(columns, values.all("--filter")), values.flag("--watch")
    as_json = values.one("--output") == "json"

    def render(rows: list[Row]) -> str:
        if as_json:
            return json.dumps(rows) if watch else json.dumps(rows, indent=2)
        tables = [columns.table(rows, width(values))]
        if problems and (problem_rows := [row for row in rows if problems.cell(row, "PROBLEM")]):
            tables.append(problems.table(problem_rows, width(values)))
        return "\n\n".join(tables)

    if not watch:
        return print_result(render(list(filter(is_selected, fetch()))))
    previous = None
    while True:
        rows, code = list(filter(is_selected, fetch())), 0
        without_age = [row | {"since_s": None} for row in rows]  # growing older does not count as a change
        if os.isatty(1) and not as_json:
            code = print_result(_CLEAR_SCREEN + _truncate_to_screen_height(render(rows)))
        elif without_age != previous:
            code = print_result(render(rows) + ("" if as_json else "\n"))
        previous = without_age
        if code or not pause(_WATCH_INTERVAL):
            return code


def _truncate_to_screen_height(text: str) -> str:
    lines, max_lines = text.splitlines(), os.get_terminal_size(1).lines - 2
    if max_lines > 0 and len(lines) > max_lines + 1:
        lines[max_lines:] = [f"… and {len(lines) - max_lines} more lines: use --filter"]
    return "\n".join(lines)


def parse_last(values: Values, default: int) -> int:
    """Return the value of --last, or `default`. Raises UsageError if it is out of range."""
    text = values.one("--last")
    number = default if text is None else whole(text.strip(), 0, MAX_LIMIT)
    if number is None:
        raise UsageError(f"--last takes a number from 0 to {MAX_LIMIT}, not {text!r}")
    return number


def parse_choices(values: Values, option: str, choices: Sequence[str]) -> list[str]:
    """Return an option's values, split at commas. Raises UsageError if one is not among `choices`."""
    items = [item.strip().lower() for text in values.all(option) for item in text.split(",")]
    for item in items:
        if item not in choices:
            raise UsageError(f"{option} takes {either(choices)}, not {item!r}{suggestion(item, choices)}")
    return items


def show_history(values: Values, columns: Columns, request: HistoryQuery, repeats: FlowRepeats | None = None) -> int:
    """Run a history query and print its entries. With --follow, continue from the reply's cursor until interrupted.

    `repeats` keeps repeated entries out of the table.
    """
    kind = request.op  # "flows" or "events", which is also the key of the entries in a reply
    since, as_json = values.one("--since"), values.one("--output") == "json"
    limit = parse_last(values, DEFAULT_LIMIT if since is None else MAX_LIMIT)
    seconds = None if since is None else values.seconds("--since", 0, _MAX_SINCE)
    reply = ask(values, request | HistoryQuery(seconds=seconds, limit=limit))
    if repeats and len(repeats.merged(reply[kind])) < len(reply[kind]) == limit < MAX_LIMIT:
        reply = ask(values, request | HistoryQuery(seconds=seconds, limit=MAX_LIMIT))  # repeats took the others' place
    elif len(reply[kind]) == MAX_LIMIT:
        reply["warnings"].append(f"only the last {MAX_LIMIT:,} {kind} are shown: use the options to narrow them down")
    entries = repeats.merged(reply[kind])[-limit:] if repeats else reply[kind]
    if not values.flag(FOLLOW.name):
        code = print_result(json.dumps(entries, indent=2) if as_json else columns.table(entries, width(values)))
        for warning in merge_omissions(reply["warnings"]):
            warn(warning)
        return code
    table = formatting.GrowingTable(columns.header.split(), columns.droppable.split(), width(values))
    last_warnings: list[str] = []
    while True:
        for warning in merge_omissions(reply["warnings"]):
            if warning not in last_warnings:
                warn(warning)
        last_warnings = merge_omissions(reply["warnings"])
        if reply["lost"]:
            warn(f"{reply['lost']:,} {kind} were lost: they arrived faster than they were read")
        entries = repeats.unseen(entries) if repeats else entries
        text = "\n".join(map(json.dumps, entries)) if as_json else table.add_rows(columns.cells(entries))
        if text and print_result(text):
            return 1
        if not pause(POLL_INTERVAL):
            return 0
        reply = ask(values, request | HistoryQuery(cursor=reply["cursor"], limit=MAX_LIMIT))
        entries = reply[kind]
