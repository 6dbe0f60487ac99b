"""`appswitch denials`: lists the connections that the access policy has denied."""

import os
from collections.abc import Sequence

from appswitch.cli.ask import ask
from appswitch.cli.main import print_stderr
from appswitch.cli.output import listing
from appswitch.cli.output.formatting import Row, local_time, short_time
from appswitch.cli.output.listing import Columns
from appswitch.cli.parsing.options import Command, Option, UsageError, Values
from appswitch.control import sandbox_socket
from appswitch.control.requests import ListDenials

_MAX_ADVICE = 5
_EXIT_CODE = Option("--exit-code", "", "exit with 1 if any denial is listed, for example to fail a CI job")


def _rule_cell(row: Row) -> str:
    count = row.get("count", 1)
    return f"{row['rule']} ({count:,} times)" if count > 1 else str(row["rule"])


def _port_cell(row: Row) -> int | str:
    """Return the port. Neither a DNS query nor a ping has one, but only a query has the name as its destination."""
    return row["port"] or ("dns" if row.get("dns_name") == row["destination"] else "ping")


#: The cells that `inspect` shares.
CELLS: listing.Cells = {
    "SERVICE": lambda row: row.get("dns_name") or row["service"],
    "PORT": _port_cell,
}
_COLUMNS = Columns(
    "TIME CLIENT PROGRAM SERVICE DESTINATION PORT RULE",
    droppable="PROGRAM DESTINATION",
    computed={"TIME": lambda row: local_time(row["time"]), "RULE": _rule_cell, **CELLS},
    brief={"TIME": lambda row: short_time(row["time"])},
)


def main(values: Values) -> int:
    if values.flag("--watch"):
        if values.flag(_EXIT_CODE.name):
            raise UsageError("--exit-code and --watch are mutually exclusive: --watch does not exit")
        return listing.show(values, _COLUMNS, lambda: ask(values, ListDenials()))
    is_selected = listing.row_filter(_COLUMNS, values.all("--filter"))
    rows = list(filter(is_selected, ask(values, ListDenials())))
    code = listing.show(values, _COLUMNS, lambda: rows)
    if values.one("--output") != "json":
        _advise(rows)
    return code or int(values.flag(_EXIT_CODE.name) and bool(rows))


def _advise(rows: Sequence[Row]) -> None:
    """Print the commands that allow the latest denials of running programs."""
    commands = list(dict.fromkeys(row["advice"] for row in reversed(rows) if row.get("advice")))
    where = " outside the sandbox" if commands and sandbox_socket.is_inside(os.environ) else ""
    for command in reversed(commands[:_MAX_ADVICE]):
        print_stderr(f"to allow it without a restart, run{where}: {command}")


COMMAND = Command(
    "denials",
    "[OPTIONS]",
    "List the connections that were denied, oldest first. The last 1,000 distinct ones are kept.",
    (_EXIT_CODE, *listing.OPTIONS),
    main,
    """
A repeated denial has one line, with its latest time. `appswitch flows --verdict denied -f` shows each as it
happens. For an allow list, the rule has the option that would allow it. PORT may be `dns` or `ping`.
While that program runs, the `appswitch allow` commands for the latest ones follow on standard error.
Inside a sandbox, only that program's denials are listed.

JSON: [{time (ISO 8601), client, service, destination, port, rule, program (id of the client), tags: [text], count,
first (the time of the first), dns_name (of the destination, or null), advice (that command, or null)}].
Port 0 is a DNS query if destination is that name, and otherwise a ping.""",
)
