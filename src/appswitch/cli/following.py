"""The shared part of `flows`, `events` and `logs`: prints the last N entries and, with --follow, polls for new ones."""

from __future__ import annotations

import json
from collections.abc import Sequence

from appswitch.cli import listing, output
from appswitch.cli.ask import ask
from appswitch.cli.listing import Columns
from appswitch.cli.main import print_result, warn
from appswitch.cli.options import OUTPUT, RUN_DIR, Option, UsageError, Values, either, suggestion
from appswitch.control.requests import HistoryQuery
from appswitch.model.flow import DEFAULT_LIMIT, MAX_LIMIT
from appswitch.text.documents import indented
from appswitch.text.number import whole

FOLLOW = Option("--follow", "", "keep printing new ones until Ctrl-C", short="-f")
OPTIONS = (
    Option("--since", "TIME", "only those of the last 30s, 10m, 1h30m, 2d, …"),
    Option("--last", "N", f"at most the last N (default: {DEFAULT_LIMIT}; with --since {MAX_LIMIT})", short="-n"),
    FOLLOW,
    listing.WIDE,
    OUTPUT,
    RUN_DIR,
)
#: Seconds between two polls.
POLL_INTERVAL = 0.25
_MAX_SINCE = 1e12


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


def main(values: Values, columns: Columns, request: HistoryQuery) -> int:
    """Run a history query and print its entries. With --follow, continue from the reply's cursor until interrupted."""
    kind, since, as_json = request.op, values.one("--since"), values.one("--output") == "json"
    limit = parse_last(values, DEFAULT_LIMIT if since is None else MAX_LIMIT)
    seconds = None if since is None else values.seconds("--since", 0, _MAX_SINCE)
    reply = ask(values, request | HistoryQuery(seconds=seconds, limit=limit))
    if len(reply[kind]) == MAX_LIMIT:
        reply["warnings"].append(f"only the last {MAX_LIMIT:,} {kind} are shown: use the options to narrow them down")
    if not values.flag(FOLLOW.name):
        code = print_result(indented(reply[kind]) if as_json else columns.table(reply[kind], listing.width(values)))
        for warning in reply["warnings"]:
            warn(warning)
        return code
    table = output.GrowingTable(columns.header.split(), columns.droppable.split(), listing.width(values))
    last_warnings: list[str] = []
    while True:
        for warning in reply["warnings"]:
            if warning not in last_warnings:
                warn(warning)
        last_warnings = reply["warnings"]
        if reply["lost"]:
            warn(f"{reply['lost']:,} {kind} were lost: they arrived faster than they were read")
        text = "\n".join(map(json.dumps, reply[kind])) if as_json else table.add_rows(columns.cells(reply[kind]))
        if text and print_result(text):
            return 1
        if not listing.pause(POLL_INTERVAL):
            return 0
        reply = ask(values, request | HistoryQuery(cursor=reply["cursor"], limit=MAX_LIMIT))
