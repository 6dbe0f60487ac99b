"""`appswitch denials`: lists the connections that the access policy has denied."""

from __future__ import annotations

from appswitch.cli import listing
from appswitch.cli.ask import ask
from appswitch.cli.listing import Columns
from appswitch.cli.options import Command, Option, UsageError, Values
from appswitch.cli.output import Row, local_time
from appswitch.control.requests import ListDenials

_EXIT_CODE = Option("--exit-code", "", "exit with 1 if any denial is listed, for example to fail a CI job")


def _rule_cell(row: Row) -> str:
    count = row.get("count", 1)
    return f"{row['rule']} ({count:,} times)" if count > 1 else str(row["rule"])


#: The cells that `inspect` shares.
CELLS: listing.Cells = {
    "SERVICE": lambda row: row.get("dns_name") or row["service"],
    "PORT": lambda row: "dns" if row.get("dns_name") and not row["port"] else row["port"],
}
_COLUMNS = Columns(
    "TIME CLIENT PROGRAM SERVICE DESTINATION PORT RULE",
    droppable="PROGRAM DESTINATION",
    computed={"TIME": lambda row: local_time(row["time"]), "RULE": _rule_cell, **CELLS},
)


def main(values: Values) -> int:
    if not values.flag(_EXIT_CODE.name):
        return listing.show(values, _COLUMNS, lambda: ask(values, ListDenials()))
    if values.flag("--watch"):
        raise UsageError("--exit-code and --watch are mutually exclusive: --watch does not exit")
    is_selected = listing.row_filter(_COLUMNS, values.all("--filter"))
    rows = ask(values, ListDenials())
    return listing.show(values, _COLUMNS, lambda: rows) or int(any(map(is_selected, rows)))


COMMAND = Command(
    "denials",
    "[OPTIONS]",
    "List the connections that were denied, oldest first. The last 1,000 distinct ones are kept.",
    (_EXIT_CODE, *listing.OPTIONS),
    main,
    """
A repeated denial has one line, with its latest time. `appswitch flows --verdict denied -f` shows each as it
happens. For an allow list, the rule has the option that would allow it, and a denied DNS query has the port `dns`.
Inside a sandbox, only that program's denials are listed.

JSON: [{time (ISO 8601), client, service, destination, port, rule, program (id of the client), tags: [text], count,
first (the time of the first), dns_name (of an outside destination, or null; port 0 is a DNS query)}].""",
)
