"""`appswitch services`: lists the listeners and UDP ports of all hosts, with their addresses and health."""

from appswitch.cli.ask import ask, ask_for_json
from appswitch.cli.main import print_result
from appswitch.cli.output import listing
from appswitch.cli.output.formatting import Row, age
from appswitch.cli.output.listing import PART_CELLS, Columns
from appswitch.cli.parsing.options import Command, Values
from appswitch.control.requests import ListServices
from appswitch.model.apps import app_tags


def _published(row: Row) -> list[str]:
    """Return the outside addresses of a service, on its own host and at gateways."""
    return [*row["published"], *(address for gateway in row.get("gateways", ()) for address in gateway["addresses"])]


def _gateway_problems(row: Row) -> str:
    gateways = row.get("gateways", ())
    return "; ".join(f"gateway {each['host']}: {each['problem']}" for each in gateways if each["problem"])


def _by_name(row: Row) -> tuple[bool, str]:
    return row["name"] is None, app_tags.row_label(row) or ""


COLUMNS = Columns(
    "NAME VIP PORT PROTOCOL HOST PROGRAM BOUND ADDRESS PUBLISHED TAGS BALANCE AGE STATE REASON",
    droppable="BALANCE BOUND ADDRESS PROGRAM AGE VIP PROTOCOL",
    computed={
        **PART_CELLS,
        "PUBLISHED": _published,
        "AGE": lambda row: age(row["since_s"]),
        "REASON": lambda row: row.get("state_reason"),
    },
    sort_key=_by_name,
)
_PROBLEM_COLUMNS = Columns("NAME PORT PROBLEM", "", PART_CELLS | {"PROBLEM": _gateway_problems}, sort_key=_by_name)


def main(values: Values) -> int:
    request = ListServices()
    if values.one("--output") == "json" and not values.flag("--filter") and not values.flag("--watch"):
        return print_result(ask_for_json(values, request))  # not decoding the JSON saves time with thousands of rows
    return listing.show(values, COLUMNS, lambda: ask(values, request), _PROBLEM_COLUMNS)


COMMAND = Command(
    "services",
    "[OPTIONS]",
    "List the services on all hosts of the cluster, with one line for each listener or UDP port.",
    listing.OPTIONS,
    main,
    """
JSON: [{name, part (as in `ps`), vip, port, protocol (tcp or udp), instance, program (its id there), bound, address,
listener, transport, balance, tags: [text], engine_tags: [text], since_s, host (null outside a cluster), weight,
uid (of its owner), published: ["ip:port"],
state (up, slow, stalled, starting, unhealthy, draining, stopping or denied), state_reason (on its own host, else null),
gateways: [{host, port, addresses, problem}]}].
bound is the address that the program gave to bind(). address is the host's "ip:port" where other hosts reach the
service, or null. listener names the Unix socket below the run directory; it is null for other hosts and for UDP.
published lists the ports of this host that lead to the service (`run --expose`), and its URLs (`run --open`).""",
)
