"""`appswitch resolve`: shows where a connect() to a name would go, and which policy rule decides that."""

import os
from contextlib import suppress

from appswitch.cli.ask import ask
from appswitch.cli.output.formatting import ReportTable, report_all
from appswitch.cli.parsing.options import OUTPUT, RUN_DIR, Command, Option, UsageError, Values
from appswitch.control import client as control
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ListMembers, ResolveTarget
from appswitch.model.apps import app_tags
from appswitch.model.unreachable_hosts import unreachable_hosts

_MAX_NAMED_HOSTS = 10


def main(values: Values) -> int:
    if len(values.args) != 1:
        raise UsageError("resolve takes one NAME, NAME:PORT or virtual IP")
    tags = values.all("--tag")
    if values.flag("--as") and tags:
        raise UsageError("--as and --tag are mutually exclusive: a program has its own tags")
    request = ResolveTarget(target=values.args[0], as_=values.one("--as"), tags=tags, uid=os.geteuid())
    try:
        result = ask(values, request)
    except control.Refused as refusal:
        if str(refusal).startswith("unknown name") and (hosts := _unreachable(values)):
            raise SwitchError(f"{refusal}; unreachable hosts may still have it: {_format_hosts(hosts)}") from None
        raise
    ports = result["ports"]
    client = result["client"]
    unnamed = f"program {client['program']}" if client["program"] else "a program without a name"
    client_name = app_tags.row_label(client) or unnamed
    summary = [
        ("name", result["name"]),
        ("virtual ip", result["vip"]),
        ("client", f"{client_name}, {', '.join(client['tags']) or 'no tags'}"),
        *((f"port {port['port']}", _format_verdict(port)) for port in ports),
    ]
    if host := result.get("reserved_for"):
        summary.append(("reserved", f"for the host {host}, so clients are refused: see `appswitch reservations`"))
    elif (seconds := result.get("expires_in")) is not None:
        summary.append(("reserved", f"for {seconds} s more, as its program has ended: see `appswitch reservations`"))
    elif not ports:
        summary.append(("ports", "none: it has no listener"))
    if hosts := result["unreachable_hosts"]:
        summary.append(("unreachable", f"{_format_hosts(hosts)}, where instances may still run"))
    instances = []
    for port in ports:
        for position, row in enumerate(port["instances"], 1):
            address = row["address"] if row["transport"] == "remote" else None
            cells = (port["port"], position, row["program"], row["host"], row["transport"], address, row["weight"])
            instances.append(cells)
    header = ("PORT", "ORDER", "PROGRAM", "HOST", "TRANSPORT", "ADDRESS", "WEIGHT")
    report_all(values, result, [ReportTable(("WHAT", "VALUE"), summary), ReportTable(header, instances)])
    return 0 if any(port["error"] is None for port in ports) else 1


def _unreachable(values: Values) -> list[str]:
    """Return the hosts that do not answer, or none if this command may not list the members."""
    with suppress(SwitchError):
        return unreachable_hosts(ask(values, ListMembers()))
    return []


def _format_hosts(hosts: list[str]) -> str:
    more = len(hosts) - _MAX_NAMED_HOSTS
    return ", ".join(hosts[:_MAX_NAMED_HOSTS]) + (f" and {more} more" if more > 0 else "")


def _format_verdict(port: dict[str, str]) -> str:
    decision = port["decision"] + (" and audited" if port.get("audit") else "")
    text = f"{decision}: {port['rule']}" + (f" ({port['error']})" if port["error"] else "")
    return f"{text}, {port['balance']}" if port["balance"] else text


COMMAND = Command(
    "resolve",
    "[OPTIONS] NAME[:PORT]",
    "Show what a connection to a name would do: its address, the policy's decision, and the instances in order.",
    (
        Option("--as", "PROGRAM", "ask as this program of this host: its name, part, virtual IP or id"),
        Option("--tag", "KEY=VALUE", "ask as a program with this tag", many=True),
        OUTPUT,
        RUN_DIR,
    ),
    main,
    """
It makes the same decision as for a real connect(), but connects to nothing. Without a port it shows all ports that
are served. Round robin and random start with a different instance each time; the order shown is that of a first
connection. Where it shows the transport unix, a socket that cannot be replaced uses TCP instead.

An outside name is judged by the allow list of --as and by the policy's `domain`, without a DNS query, as if it had a
public address. Without a port it shows those that are listed for the name, or else 443.

Exit code: 0 if it would connect on at least one port; 1 if not, or if the name is unknown.

JSON: {name, vip (null for an outside name), unreachable_hosts: [name] (members that do not answer),
reserved_for (an absent host of a secure cluster, or null), expires_in (the seconds for which the name of a program
that has ended stays reserved, or null), client: {program, name, part, vip, tags: [text]},
ports: [{port, decision: allowed | denied | refused | outside | switch, rule, line (of the policy, or null), audit,
error (what connect() fails with, or null), balance, instances: [{instance, program, host, address,
transport: unix | tcp | remote, weight}]}]}.""",
    takes_args=True,
)
