"""`appswitch reservations`: lists or releases what a secure cluster keeps reserved for hosts that are away."""

from __future__ import annotations

from appswitch.cli.ask import ask, ask_own
from appswitch.cli.main import print_status, warn
from appswitch.cli.output import listing
from appswitch.cli.output.formatting import Row, printable
from appswitch.cli.output.listing import Columns
from appswitch.cli.parsing.options import OUTPUT, RUN_DIR, Option, UsageError, Values
from appswitch.cli.parsing.subcommands import ParentCommand, Subcommand
from appswitch.control.requests import ListReservations, ReleaseReservations

_MAX_HOSTS_LISTED = 8
_COLUMNS = Columns(
    "NAME ADDRESS HOST STATE EFFECT",
    droppable="STATE",
    computed={
        "STATE": lambda row: row["host_state"],
        "EFFECT": lambda row: "none: another program has it" if row["in_use"] else "refuses clients",
    },
)


def _list(values: Values, _: list[str]) -> int:
    return listing.show(values, _COLUMNS, lambda: _fetch(values))


def _fetch(values: Values) -> list[Row]:
    result = ask(values, ListReservations())
    if (outdated := result["outdated"]) and not values.flag("--watch"):
        hosts = printable(", ".join(outdated[:_MAX_HOSTS_LISTED])) + ", …" * (len(outdated) > _MAX_HOSTS_LISTED)
        warn(f"too old to reserve anything, so their programs can still fall back to the clear: {hosts}; upgrade them")
    return list(result["reservations"])


def _release(values: Values, targets: list[str]) -> int:
    host = values.one("--host")
    if host == "" or not (targets or host):
        raise UsageError("release takes names or addresses, or --host NAME for all of one host")
    result = ask_own(values, ReleaseReservations(targets=targets, host=host or ""))
    released = f"Released {result['count']:,} reservation{'s' * (result['count'] != 1)}"
    if result["everywhere"]:
        return print_status(f"{released}. Each other host follows as soon as it reaches this one.")
    return print_status(f"{released} on this host only. To do that for all hosts, run this on an admin host.")


_LIST = Subcommand(
    "list",
    "",
    "list the reserved names and addresses",
    _list,
    "List the names and addresses that stay reserved for absent hosts of a secure cluster.",
    tuple(option for option in listing.OPTIONS if option is not RUN_DIR),
    examples=("", "--filter host=web-3"),
    details="""
JSON: [{name (or null), address, host, host_state (as in `appswitch members`), in_use (another program has it)}].""",
)
_RELEASE = Subcommand(
    "release",
    "[NAME|ADDRESS]...",
    "end reservations",
    _release,
    "End the reservations of these names and addresses. On an admin host, this applies to all hosts.",
    (Option("--host", "NAME", "release only this host's; all of them unless names are given"),),
    examples=("db", "--host web-3"),
)
COMMAND = ParentCommand(
    "reservations",
    "List the names and addresses that stay reserved for absent hosts of a secure cluster, or release them.",
    (_LIST, _RELEASE),
    (RUN_DIR,),
    """
When a host fails, is cut off or restarts, connections to its programs' names and addresses are refused, instead of
going to outside DNS or the default route in the clear. A new program can still take them. A reservation ends when the
program is back, when its host is removed, or with `release`.""",
    default="list",
    tolerated=(listing.WIDE, OUTPUT),
    hints={"--host": "to list one host's, give --filter host=NAME"},
)
