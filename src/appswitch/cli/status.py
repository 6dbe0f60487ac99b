"""`appswitch status`: how the switch fares."""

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

#: Without --all: so many counters, and so many programs of each list.
_COUNTERS, _PROGRAMS = 6, 3
#: Counters of the usual work: those that are shown, after all that tell of trouble, and those that only --all shows.
_WORK = "unix", "tcp", "remote", "egress", "arrived", "exposed", "gateway_in", "gateway_out", "conversations"
_DETAILS = {
    *("traps", "accepted", "core_calls", "core_arrivals", "dns_answered", "dns_forwarded", "dns_cached"),
    *("gossip_sent", "gossip_received", "gossip_compared", "gossip_whole", "serf_sent", "serf_received"),
    *("serf_messages", "datagrams", "udp_sent", "udp_arrived", "udp_asked", "offloaded", "datagrams_offloaded"),
    *("gateway_bytes", "datagrams_refused", "core_assisted", "python_events"),
}


def main(values: Values) -> int:
    found, everything = listings.status(ask(values, GetStatus())), values.flag("--all")
    rows: list[tuple[str, object]] = [
        ("version", capabilities.release(found)),
        *([("core", core.describe(found["core"]["reason"]))] if "core" in found else []),
        *([("launcher", f"has started {found['launched']} programs")] if "launched" in found else []),
        ("run dir", found["run_dir"]),
        (
            "log",
            found.get("log", f"{found['run_dir']}/switch.log") or ("standard error, because it runs in the foreground"),
        ),
        ("up for", age(found["uptime_s"])),
        ("cluster", _cluster(found["cluster"])),
        *([("serf", _serf(found["cluster"]["serf"]))] if found["cluster"] and found["cluster"].get("serf") else []),
        *([("key", _key(found["cluster"]["key"]))] if found["cluster"] and found["cluster"].get("key") else []),
        *([("gateway", _gateway(found["gateway"]))] if found.get("gateway") else []),
        ("programs", found["programs"]),
        ("services", found["services"]),
        ("restarts", found["restarts"]),
    ]
    if everything:
        rows += [(process["role"], f"pid {process['pid']}") for process in found["processes"]]
    else:
        roles = [process["role"] for process in found["processes"]]
        others = [role for role in roles if not role.startswith("worker")]
        rows.append(("processes", f"{', '.join(others)}, workers: {len(roles) - len(others)}"))
    rows += [(f"no {row['feature']}", f"{row['without']} ({row['since']})") for row in found.get("missing", [])]
    wrong = [(f"fenced: program {row['program']}", _fenced(row)) for row in found["fenced"]]
    wrong += [(f"unserved: pid {row['pid']}", f"{row['command']}: {REMEDY}") for row in found["unserved"]]
    if len(wrong) > _PROGRAMS and not everything:
        wrong[_PROGRAMS:] = [("…", f"{len(wrong) - _PROGRAMS} more programs: see --all")]
    wrong += [("problem", sentence) for sentence in found.get("problems", [])]
    rows += wrong or [("problems", "none" if "problems" in found else "this switch's version does not report it")]
    return report(values, found, ("WHAT", "VALUE"), [*rows, *_counters(found["counters"], everything)])


def _counters(counts: dict[str, int], everything: bool) -> list[tuple[str, str]]:
    moved = [name for name in counters.MEANING if counts.get(name)]
    telling = sorted((name for name in moved if name not in _DETAILS), key=lambda name: (name in _WORK, -counts[name]))
    shown = list(counters.MEANING) if everything else telling[:_COUNTERS]
    rows = [(name, f"{counts.get(name, 0)} {counters.MEANING[name]}") for name in shown]
    if len(moved) > len(shown):
        rows.append(("other counters", f"{len(moved) - len(shown)} have changed: see --all"))
    return rows


def _gateway(found: dict[str, Any]) -> str:
    where = f" at {', '.join(found['addresses'])}; ports: {len(found['ports'])}" if found["addresses"] else ""
    return " and ".join(found["roles"]) + where


def _fenced(row: dict[str, Any]) -> str:
    return f"{row['name'] or 'without a name'}, pid {row['pid']}, user {row['uid']}: {row['reason']}"


def _serf(found: dict[str, Any]) -> str:
    return f"port {found['port']}, " + (
        "encrypted" if found["encrypted"] else ("unencrypted: anyone who reaches it can join")
    )


def _key(found: dict[str, Any]) -> str:
    line = f"{found['name']}, {100 * found['worn']:.0f} % worn"
    return line if found["worn"] < 0.5 else (f"{line}: if it is not rotated automatically, see `appswitch key --help`")


def _cluster(found: dict[str, Any] | None) -> str:
    return f"{found['label']}, as {found['name']} at {found['address'] or 'no address'}" if found else "none"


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
