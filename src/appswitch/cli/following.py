"""What `flows`, `events` and `logs` share: the last so many, and then those that come."""

from __future__ import annotations

import json
from collections.abc import Sequence

from appswitch.cli import listing, output
from appswitch.cli.ask import ask
from appswitch.cli.listing import Columns
from appswitch.cli.main import show, warn
from appswitch.cli.options import OUTPUT, RUN_DIR, Option, UsageError, Values, either, suggestion
from appswitch.control.requests import HistoryQuery
from appswitch.model.flow import LIMIT, LIMIT_MOST
from appswitch.text.documents import indented
from appswitch.text.number import whole

FOLLOW = Option("--follow", "", "keep printing new ones until Ctrl-C", short="-f")
OPTIONS = (
    Option("--since", "TIME", "only those of the last 30s, 10m, 1h30m, 2d, …"),
    Option("--last", "N", f"at most the last N (default: {LIMIT}; with --since {LIMIT_MOST})", short="-n"),
    FOLLOW,
    listing.WIDE,
    OUTPUT,
    RUN_DIR,
)
#: Seconds between two looks.
EVERY = 0.25
_MAX_SINCE = 1e12


def last(values: Values, default: int) -> int:
    given = values.one("--last")
    number = default if given is None else whole(given.strip(), 0, LIMIT_MOST)
    if number is None:
        raise UsageError(f"--last takes a number from 0 to {LIMIT_MOST}, not {given!r}")
    return number


def some_of(values: Values, option: str, known: Sequence[str]) -> list[str]:
    """The option's values, which may have commas between them."""
    words = [word.strip().lower() for given in values.all(option) for word in given.split(",")]
    for word in words:
        if word not in known:
            raise UsageError(f"{option} takes {either(known)}, not {word!r}{suggestion(word, known)}")
    return words


def main(values: Values, columns: Columns, request: HistoryQuery) -> int:
    what, since, as_json = request.op, values.one("--since"), values.one("--output") == "json"
    limit = last(values, LIMIT if since is None else LIMIT_MOST)
    seconds = None if since is None else values.seconds("--since", 0, _MAX_SINCE)
    found = ask(values, request | HistoryQuery(seconds=seconds, limit=limit))
    if len(found[what]) == LIMIT_MOST:
        found["warnings"].append(f"only the last {LIMIT_MOST:,} {what} are shown: use the options to narrow them down")
    if not values.flag(FOLLOW.name):
        code = show(indented(found[what]) if as_json else columns.table(found[what], listing.width(values)))
        for warning in found["warnings"]:
            warn(warning)
        return code
    table = output.GrowingTable(columns.header.split(), columns.spare.split(), listing.width(values))
    told: list[str] = []
    while True:
        for warning in found["warnings"]:
            if warning not in told:
                warn(warning)
        told = found["warnings"]
        if found["lost"]:
            warn(f"{found['lost']:,} {what} were lost: they arrived faster than they were read")
        text = "\n".join(map(json.dumps, found[what])) if as_json else table.more(columns.cells(found[what]))
        if text and show(text):
            return 1
        if not listing.pause(EVERY):
            return 0
        found = ask(values, request | HistoryQuery(cursor=found["cursor"], limit=LIMIT_MOST))
