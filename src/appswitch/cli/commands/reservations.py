"""`appswitch reservations`: lists or releases what stays reserved for ended programs, and for absent hosts."""

from collections import defaultdict

from appswitch.cli.ask import ask, ask_own
from appswitch.cli.main import print_status, warn
from appswitch.cli.output import listing
from appswitch.cli.output.formatting import Row, age, printable
from appswitch.cli.output.listing import Columns
from appswitch.cli.parsing.options import RUN_DIR, Option, UsageError, Values
from appswitch.cli.parsing.subcommands import ParentCommand, Subcommand
from appswitch.control.errors import SwitchError
from appswitch.control.requests import AskHosts, ListReservations, ReleaseHolds, ReleaseReservations
from appswitch.model.address import pack
from appswitch.model.holds import is_target

_MAX_HOSTS_LISTED = 8
_LISTING_HINT = "`appswitch reservations` lists what is"
_COLUMNS = Columns(
    "NAME ADDRESS HOST STATE EFFECT EXPIRES",
    droppable="STATE",
    computed={
        "STATE": lambda row: row["host_state"],
        "EFFECT": lambda row: "none: another program has it" if row["in_use"] else "refuses clients",
        "EXPIRES": lambda row: f"in {age(row['expires_in'])}" if _has_ended(row) else None,
    },
)


def _has_ended(row: Row) -> bool:
    """Return whether a row is that of an ended program, and not of an absent host."""
    return row["expires_in"] is not None


def _list(values: Values, _: list[str]) -> int:
    return listing.show(values, _COLUMNS, lambda: _fetch(values))


def _fetch(values: Values) -> list[Row]:
    return list(ask(values, ListReservations())["reservations"])


def _release(values: Values, targets: list[str]) -> int:
    host = values.one("--host")
    if host == "" or not (targets or host):
        raise UsageError("release takes names or addresses, or --host NAME for all of one host")
    rows = _select(ask(values, ListReservations())["reservations"], targets, host or "")
    if of_absent_hosts := [row for row in rows if not _has_ended(row)]:
        absent_targets = [target for target in targets if any(_matches(target, row) for row in of_absent_hosts)]
        result = ask_own(values, ReleaseReservations(targets=absent_targets, host=host or ""))
        released = _released(result["count"])
        if result["everywhere"]:
            print_status(f"{released}. Each other host follows as soon as it reaches this one.")
        else:
            print_status(f"{released} on this host only. To do that for all hosts, run this on an admin host.")
    if any(map(_has_ended, rows)):
        _release_holds(values, ReleaseHolds(targets=targets, host=host or ""))
    return 0


def _select(rows: list[Row], targets: list[str], host: str) -> list[Row]:
    """Return the rows to release. Raises SwitchError if a target, or the host, has none."""
    rows = [row for row in rows if host.lower() in ("", row["host"].lower())]
    for target in targets:
        if not any(_matches(target, row) for row in rows):
            raise SwitchError(f"{target[:80]!r} is not reserved, so nothing was released: {_LISTING_HINT}")
    if not rows:
        raise SwitchError(f"nothing is reserved for a host {host[:80]!r}: {_LISTING_HINT}")
    return [row for row in rows if not targets or any(_matches(target, row) for target in targets)]


def _matches(target: str, row: Row) -> bool:
    return is_target(target, row["name"], pack(row["address"]))


def _release_holds(values: Values, request: ReleaseHolds) -> None:
    """Release the names of ended programs on each host. Raises SwitchError if none is the user's to release."""
    if not (count := ask(values, request)["count"]):
        raise SwitchError("that was a program of another user, so nothing was released: run this as that user, or root")
    by_problem = defaultdict(list)
    for host, problem in sorted(ask(values, AskHosts(request=request.message()))["problems"].items()):
        by_problem[problem].append(host)
    for problem, hosts in by_problem.items():
        warn(printable(f"not released on {_listed(hosts)}: {problem}"))
    print_status(f"{_released(count)}.")


def _released(count: int) -> str:
    return f"Released {count:,} reservation{'s' * (count != 1)}"


def _listed(hosts: list[str]) -> str:
    return printable(", ".join(hosts[:_MAX_HOSTS_LISTED])) + ", …" * (len(hosts) > _MAX_HOSTS_LISTED)


_LIST = Subcommand(
    "list",
    "",
    "list the reserved names and addresses",
    _list,
    "List the names and addresses that stay reserved for programs that have ended, and for absent hosts.",
    tuple(option for option in listing.OPTIONS if option is not RUN_DIR),
    examples=("", "--filter host=web-3"),
    details="""
JSON: [{name (or null), address, host, host_state (as in `appswitch members`), in_use (another program has it),
expires_in (seconds, or null for an absent host)}].""",
)
_RELEASE = Subcommand(
    "release",
    "[NAME|ADDRESS]...",
    "end reservations",
    _release,
    "End the reservations of these names and addresses. In a secure cluster, only an admin does so for all hosts.",
    (Option("--host", "NAME", "release only this host's; all of them unless names are given"),),
    examples=("db", "--host web-3"),
)
COMMAND = ParentCommand(
    "reservations",
    "List the names and addresses that stay reserved for ended programs and absent hosts, or release them.",
    (_LIST, _RELEASE),
    (RUN_DIR,),
    """
For ten minutes after the last program of a name has ended, the name resolves, and connections to it are refused instead
of going outside. In a secure cluster, the same holds while a host is away, until it is removed. A new program can still
take the name. A reservation also ends when the program is back, or with `release`.""",
    default="list",
    hints={"--host": "to list one host's, give --filter host=NAME"},
)
