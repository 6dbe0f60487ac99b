"""`appswitch status`: how the switch fares."""

from __future__ import annotations

import shlex
from typing import Any

from appswitch.cli.ask import ask
from appswitch.cli.options import OUTPUT, RUN_DIR, Command, Values
from appswitch.cli.output import age, report
from appswitch.switch.unserved_programs import REMEDY
from appswitch.table import counters
from appswitch.trap import core


def main(values: Values) -> int:
    found = ask(values, {"op": "status"})
    rows: list[tuple[str, object]] = [
        ("version", found["version"]),
        *([("core", core.in_words(found["core"]["reason"]))] if "core" in found else []),
        ("run dir", found["run_dir"]),
        ("log", found.get("log", f"{found['run_dir']}/switch.log") or "standard error, for it is in the foreground"),
        ("up for", age(found["uptime_s"])),
        ("cluster", _cluster(found["cluster"])),
        *([("serf", _serf(found["cluster"]["serf"]))] if found["cluster"] and found["cluster"].get("serf") else []),
        *([("key", _key(found["cluster"]["key"]))] if found["cluster"] and found["cluster"].get("key") else []),
        ("programs", found["programs"]),
        ("services", found["services"]),
        ("restarts", found["restarts"]),
    ]
    rows += [(process["role"], f"pid {process['pid']}") for process in found["processes"]]
    rows += [(f"no {row['feature']}", f"{row['without']} ({row['since']})") for row in found.get("missing", [])]
    rows += [(f"fenced: program {row['program']}", _fenced(row)) for row in found["fenced"]]
    for row in found.get("unserved", []):
        row["command"] = shlex.join(row["command"])
        rows.append((f"unserved: pid {row['pid']}", f"{row['command']}: {REMEDY}"))
    counts = found["counters"]
    shown = [name for name in counters.MEANING if counts.get(name) or not name.startswith(("gossip_", "serf_"))]
    rows += [(name, f"{counts.get(name, 0)} {counters.MEANING[name]}") for name in shown]
    return report(values, found, ("WHAT", "VALUE"), rows)


def _fenced(row: dict[str, Any]) -> str:
    return f"{row['name'] or 'without a name'}, pid {row['pid']}, user {row['uid']}: {row['reason']}"


def _serf(found: dict[str, Any]) -> str:
    return f"port {found['port']}, " + ("encrypted" if found["encrypted"] else "plain: anybody who reaches it gets in")


def _key(found: dict[str, Any]) -> str:
    line = f"{found['name']}, {100 * found['worn']:.0f} % worn"
    return line if found["worn"] < 0.5 else f"{line}: change it, see `appswitch key --help`, if none comes by itself"


def _cluster(found: dict[str, Any] | None) -> str:
    return f"{found['label']}, as {found['name']} at {found['address'] or 'no address'}" if found else "none"


COMMAND = Command(
    "status",
    "[OPTIONS]",
    "How the switch fares: its processes, how much it serves, and what it has counted since it came up.",
    (OUTPUT, RUN_DIR),
    main,
    """
The log is a file of 1 MiB at most; then it becomes switch.log.old, and another is begun. After `down` it is beside the
run directory, as RUN_DIR.log.

JSON: {version, run_dir, log (null: standard error), uptime_s, programs, services, traps, denied, strangers, workers,
restarts, processes: [{role, pid}], counters: {name: number}, core: {compiled, reason (why not, or null)},
cluster: {label, name, address, key: {name, worn (from 0 to 1)}, serf: {port, encrypted} or null} or null,
missing: [{feature (of the kernel), since (when there is such), without (what follows)}],
unserved (they have outlived their switch and must be started again): [{pid, uid, name, command}],
fenced: [{program (id), name, pid, uid, reason}]}; traps, denied and strangers are the counters of that name. Fenced
is a program that made a worker wait: it is served by one of its own. range: where names get their addresses.""",
)
