"""`appswitch reservations`: lists or releases what a secure cluster keeps reserved for hosts that are away."""

from __future__ import annotations

from appswitch.cli import listing
from appswitch.cli.ask import ask, ask_own
from appswitch.cli.listing import Columns
from appswitch.cli.main import print_status, warn
from appswitch.cli.options import Command, Option, UsageError, Values
from appswitch.cli.output import Row, printable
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


def main(values: Values) -> int:
    host = values.one("--host")
    match values.args:
        case [] | ["list"] if host is not None:
            raise UsageError("--host belongs to release: to list one host's, give --filter host=NAME")
        case [] | ["list"]:
            return listing.show(values, _COLUMNS, lambda: _fetch(values))
        case ["release", *targets]:
            if values.flag("--filter") or values.flag("--watch") or host == "" or not (targets or host):
                raise UsageError("release takes names or addresses, or --host NAME for all of one host")
            return _release(values, targets, host or "")
    raise UsageError("unknown subcommand: give none, or release NAME")


def _fetch(values: Values) -> list[Row]:
    result = ask(values, ListReservations())
    if (outdated := result["outdated"]) and not values.flag("--watch"):
        hosts = printable(", ".join(outdated[:_MAX_HOSTS_LISTED])) + ", …" * (len(outdated) > _MAX_HOSTS_LISTED)
        warn(f"too old to reserve anything, so their programs can still fall back to the clear: {hosts}; upgrade them")
    return list(result["reservations"])


def _release(values: Values, targets: list[str], host: str) -> int:
    result = ask_own(values, ReleaseReservations(targets=targets, host=host))
    released = f"Released {result['count']:,} reservation{'s' * (result['count'] != 1)}"
    if result["everywhere"]:
        return print_status(f"{released}. Each other host follows as soon as it reaches this one.")
    return print_status(f"{released} on this host only. To do that for all hosts, run this on an admin host.")


COMMAND = Command(
    "reservations",
    "[release NAME|ADDRESS...] [OPTIONS]",
    "List the names and addresses that stay reserved for absent hosts of a secure cluster, or release them.",
    (Option("--host", "NAME", "release only this host's; all of them unless names are given"), *listing.OPTIONS),
    main,
    """
When a host fails, is cut off or restarts, connections to its programs' names and addresses are refused, instead of
going to outside DNS or the default route in the clear. A new program can still take them. A reservation ends when the
program is back, when its host is removed, or with `release`. On an admin host, `release` applies to all hosts.

JSON: [{name (or null), address, host, host_state (as in `appswitch members`), in_use (another program has it)}].""",
    takes_args=True,
)
