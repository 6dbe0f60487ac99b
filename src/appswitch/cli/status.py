"""`appswitch status`: shows the switch's version, cluster, processes, problems and counters."""

from __future__ import annotations

from typing import Any

from appswitch.cli.ask import ask
from appswitch.cli.options import OUTPUT, RUN_DIR, Command, Option, Values
from appswitch.cli.output import age, report
from appswitch.control import capabilities, listings
from appswitch.control.requests import GetStatus
from appswitch.switch.unserved_programs import REMEDY
from appswitch.table import counters
from appswitch.trap import core

#: Without --all, at most this many counters and programs with problems are shown.
_MAX_COUNTERS, _MAX_PROGRAMS = 6, 3
#: Counters of normal traffic are listed after those that indicate trouble. Detail counters appear only with --all.
_TRAFFIC_COUNTERS = (
    "unix",
    "tcp",
    "remote",
    "egress",
    "arrived",
    "exposed",
    "gateway_in",
    "gateway_out",
    "conversations",
)
_DETAIL_COUNTERS = {
    *("traps", "accepted", "core_calls", "core_arrivals", "dns_answered", "dns_forwarded", "dns_cached"),
    *("gossip_sent", "gossip_received", "gossip_compared", "gossip_whole", "serf_sent", "serf_received"),
    *("serf_messages", "datagrams", "udp_sent", "udp_arrived", "udp_asked", "offloaded", "datagrams_offloaded"),
    *("gateway_bytes", "datagrams_refused", "core_assisted", "python_events"),
}


def main(values: Values) -> int:
    status, show_all = listings.status(ask(values, GetStatus())), values.flag("--all")
    rows: list[tuple[str, object]] = [
        ("version", capabilities.release(status)),
        *([("core", core.describe(status["core"]["reason"]))] if "core" in status else []),
        *([("launcher", f"has started {status['launched']} programs")] if "launched" in status else []),
        ("run dir", status["run_dir"]),
        (
            "log",
            status.get("log", f"{status['run_dir']}/switch.log")
            or ("standard error, because it runs in the foreground"),
        ),
        ("up for", age(status["uptime_s"])),
        ("cluster", _format_cluster(status["cluster"])),
        *(
            [("serf", _format_serf(status["cluster"]["serf"]))]
            if status["cluster"] and status["cluster"].get("serf")
            else []
        ),
        *(
            [("key", _format_key(status["cluster"]["key"]))]
            if status["cluster"] and status["cluster"].get("key")
            else []
        ),
        *([("gateway", _format_gateway(status["gateway"]))] if status.get("gateway") else []),
        ("programs", status["programs"]),
        ("services", status["services"]),
        ("restarts", status["restarts"]),
    ]
    if show_all:
        rows += [(process["role"], f"pid {process['pid']}") for process in status["processes"]]
    else:
        roles = [process["role"] for process in status["processes"]]
        others = [role for role in roles if not role.startswith("worker")]
        rows.append(("processes", f"{', '.join(others)}, workers: {len(roles) - len(others)}"))
    rows += [(f"no {row['feature']}", f"{row['without']} ({row['since']})") for row in status.get("missing", [])]
    problems = [(f"fenced: program {row['program']}", _format_fenced(row)) for row in status["fenced"]]
    problems += [(f"unserved: pid {row['pid']}", f"{row['command']}: {REMEDY}") for row in status["unserved"]]
    if len(problems) > _MAX_PROGRAMS and not show_all:
        problems[_MAX_PROGRAMS:] = [("…", f"{len(problems) - _MAX_PROGRAMS} more programs: see --all")]
    problems += [("problem", problem) for problem in status.get("problems", [])]
    rows += problems or [("problems", "none" if "problems" in status else "this switch's version does not report it")]
    return report(values, status, ("WHAT", "VALUE"), [*rows, *_counter_rows(status["counters"], show_all)])


def _counter_rows(counts: dict[str, int], show_all: bool) -> list[tuple[str, str]]:
    """Return the table rows of the most important nonzero counters, or of all counters."""
    nonzero = [name for name in counters.DESCRIPTIONS if counts.get(name)]
    ranked = sorted(
        (name for name in nonzero if name not in _DETAIL_COUNTERS),
        key=lambda name: (name in _TRAFFIC_COUNTERS, -counts[name]),
    )
    shown = list(counters.DESCRIPTIONS) if show_all else ranked[:_MAX_COUNTERS]
    rows = [(name, f"{counts.get(name, 0)} {counters.DESCRIPTIONS[name]}") for name in shown]
    if len(nonzero) > len(shown):
        rows.append(("other counters", f"{len(nonzero) - len(shown)} have changed: see --all"))
    return rows


def _format_gateway(gateway: dict[str, Any]) -> str:
    where = f" at {', '.join(gateway['addresses'])}; ports: {len(gateway['ports'])}" if gateway["addresses"] else ""
    return " and ".join(gateway["roles"]) + where


def _format_fenced(row: dict[str, Any]) -> str:
    """Describe a fenced program: one that has stalled a worker, and was given a worker of its own."""
    return f"{row['name'] or 'without a name'}, pid {row['pid']}, user {row['uid']}: {row['reason']}"


def _format_serf(serf: dict[str, Any]) -> str:
    return f"port {serf['port']}, " + (
        "encrypted" if serf["encrypted"] else ("unencrypted: anyone who reaches it can join")
    )


def _format_key(key: dict[str, Any]) -> str:
    line = f"{key['name']}, {100 * key['worn']:.0f} % worn"
    return line if key["worn"] < 0.5 else (f"{line}: if it is not rotated automatically, see `appswitch key --help`")


def _format_cluster(cluster: dict[str, Any] | None) -> str:
    return f"{cluster['label']}, as {cluster['name']} at {cluster['address'] or 'no address'}" if cluster else "none"


COMMAND = Command(
    "status",
    "[OPTIONS]",
    "Show the switch's status, its problems, and the counters that have changed since it started.",
    (Option("--all", "", "show every process and counter", short="-a"), OUTPUT, RUN_DIR),
    main,
    """
JSON: {version, run_dir, log (null: standard error), uptime_s, programs, services, traps, denied, strangers, workers,
restarts, processes: [{role, pid}], counters: {name: number}, core: {compiled, reason (why not, or null)},
launched (programs that the compiled launcher has started since the supervisor began),
cluster: {label, name, address, key: {name, worn (from 0 to 1)}, serf: {port, encrypted} or null} or null,
missing: [{feature (of the kernel), since (when there is such), without (what follows)}],
unserved (they have outlived their switch and must be restarted): [{pid, uid, name, command}],
capabilities: [text], problems (what else is wrong): [text], trust_problems (those of a secure cluster): [text],
gateway: {roles, addresses, ports, problems} or null,
gateway_connections (open now, also in former gateways): {ingress, egress},
fenced: [{program (id), name, pid, uid, reason}]}; traps, denied and strangers are the counters of that name. A fenced
program has stalled a worker, and now has its own. range: where names get their addresses.""",
)
