"""`appswitch flows`: lists recent TCP connections and UDP conversations, with the verdict on each."""

import re

from appswitch.cli.output import listing
from appswitch.cli.output.formatting import Row, latency, short_time, terminal_width
from appswitch.cli.output.listing import Columns
from appswitch.cli.output.repeats import FlowRepeats
from appswitch.cli.parsing.options import Command, Option, Values, either
from appswitch.control.requests import ListFlows
from appswitch.model.identity import DOMAIN
from appswitch.model.service import program_of
from appswitch.model.telemetry.flow import ALLOWED, FAILED, VERDICTS


def _instance_cell(row: Row) -> str | None:
    """Format the server as PROGRAM or PROGRAM@HOST."""
    if row["instance"] is None:
        return None
    return str(program_of(row["instance"])) + (f"@{row['host']}" if row["host"] else "")


def _port_cell(row: Row) -> str | None:
    """Format the port with its protocol. A lookup has no port: it shows as `dns`, unless the name does not exist."""
    if row["protocol"] == "icmp":
        return "ping"
    if not row["port"] and row["verdict"] == FAILED:
        return None
    is_lookup = not row["port"] and row["protocol"] == "udp"
    return "dns" if is_lookup else f"{row['port']}/{row['protocol']}"


def _rule_cell(row: Row) -> str | None:
    """Return the rule or the reason, followed by why the connection's data is copied."""
    parts = row["rule"], row.get("copied") and f"data is copied: {row['copied']}"
    return "; ".join(filter(None, parts)) or None


def _normalize_name(name: str | None) -> str | None:
    """Convert a value of --from or --to to lowercase, and remove AppSwitch's DNS suffix."""
    return name and re.sub(rf"\.{DOMAIN}(?=:|$)", "", name.strip().lower())


def main(values: Values) -> int:
    all_hosts, is_wide = values.flag("--all-hosts"), values.flag("--wide")
    is_merged = not values.flag("--all") and values.one("--output") != "json"
    # Scripts find the other columns at their positions, so only a terminal gets a column for the count.
    has_count = is_merged and terminal_width() is not None and not values.flag(listing.FOLLOW.name)
    columns = Columns(
        f"TIME {'HOST' * all_hosts} CLIENT SERVICE PORT INSTANCE TRANSPORT SETUP VERDICT {'COUNT' * has_count} RULE",
        droppable="TRANSPORT HOST SETUP INSTANCE",
        computed={
            "TIME": lambda row: short_time(row["time"]),
            "HOST": lambda row: row["client_host"],
            "SERVICE": lambda row: row["service"] or row.get("dns_name") or row["destination"],
            "PORT": _port_cell,
            "INSTANCE": _instance_cell,
            "SETUP": lambda row: None if row["setup_us"] is None else latency(row["setup_us"]),
            "RULE": lambda row: _rule_cell(row) if is_wide or row["verdict"] != ALLOWED else None,
        },
        defaults=(("COUNT", 1),) if has_count else (),
    )
    request = ListFlows(
        client=_normalize_name(values.one("--from")),
        service=_normalize_name(values.one("--to")),
        verdicts=listing.parse_choices(values, "--verdict", VERDICTS),
        all_hosts=all_hosts,
    )
    return listing.show_history(values, columns, request, FlowRepeats(merge_all=has_count) if is_merged else None)


COMMAND = Command(
    "flows",
    "[OPTIONS]",
    "List recent TCP connections, UDP conversations and pings, allowed or not, oldest first.",
    (
        Option(
            "--from", "CLIENT", "only from this client: its name, or its address if it has none; * matches any text"
        ),
        Option("--to", "SERVICE[:PORT]", "only to this name or address; * matches any text"),
        Option("--verdict", "VERDICT", f"only these: {either(VERDICTS)}", many=True),
        Option("--all-hosts", "", "include clients on all hosts of the cluster"),
        Option("--all", "", "list each repeat of a flow, such as each health check", short="-a"),
        *listing.HISTORY_OPTIONS,
    ),
    main,
    """
Denied: policy forbade it. Refused: nothing accepted it. Failed: another error. Audit: an audit rule allowed it.
A name that did not resolve is a failed flow without a port (0 in JSON); destination holds the name.
A ping has the port 0 and the protocol icmp in JSON. Equal pings are recorded once a second.
INSTANCE is the server's program and its host. SETUP is how long the switch took to answer the connect().
--wide also shows the rules that allowed flows, and why a connection's data is copied. --follow may print a flow before
that is known.

In a terminal, equal flows share the row of the last one, and COUNT says how many there were. With --follow or in a
pipe, only a program's repeated connections to itself are left out, which is what health commands make. --all and JSON
list every flow.

JSON: [{time (ISO 8601), client, program (its id), client_host, service, destination, port, protocol, instance, host,
transport, verdict, rule (or the reason), setup_us, dns_name (of an outside address), copied (the reason)}]; null
where there is none. With --follow, a line for each.""",
)
