"""`appswitch status`: shows the version, cluster, processes, problems and counters of the switch, the per-host daemon.

Two kinds of programs count as problems. A "fenced" one has stalled a worker (a process that answers programs' socket
calls), and was given a worker of its own. An "unserved" one has outlived its switch, and has no network.
"""

from __future__ import annotations

from collections.abc import Iterator

from appswitch.cli.ask import ask
from appswitch.cli.options import OUTPUT, RUN_DIR, Command, Option, Values
from appswitch.cli.output import Row, age, report
from appswitch.control import capabilities, listings
from appswitch.control.requests import GetStatus
from appswitch.switch.unserved_programs import REMEDY
from appswitch.table.telemetry import counters
from appswitch.trap import core

#: Without --all, at most this many counters and programs with problems are shown.
_MAX_COUNTERS, _MAX_PROGRAMS = 6, 3
#: Counters of normal traffic are listed after those that indicate trouble. `counters.DESCRIPTIONS` explains each name.
_TRAFFIC_COUNTERS = {
    *("unix", "tcp", "remote", "egress", "arrived", "exposed", "gateway_in", "gateway_out", "conversations"),
}
#: These counters appear only with --all.
_DETAIL_COUNTERS = {
    *("traps", "accepted", "core_calls", "core_arrivals", "dns_answered", "dns_forwarded", "dns_cached"),
    *("gossip_sent", "gossip_received", "gossip_compared", "gossip_whole", "serf_sent", "serf_received"),
    *("serf_messages", "datagrams", "udp_sent", "udp_arrived", "udp_asked", "offloaded", "datagrams_offloaded"),
    *("gateway_bytes", "datagrams_refused", "core_assisted", "python_events"),
}


def main(values: Values) -> int:
    status, show_all = listings.status(ask(values, GetStatus())), values.flag("--all")
    rows = [*_overview_rows(status, show_all), *_problem_rows(status, show_all)]
    return report(values, status, ("WHAT", "VALUE"), [*rows, *_counter_rows(status["counters"], show_all)])


def _overview_rows(status: Row, show_all: bool) -> Iterator[tuple[str, object]]:
    """Yield the rows that describe the switch. Switches up to 0.3.0 omit some keys."""
    yield "version", capabilities.release(status)
    if "core" in status:  # the optional C extension that speeds up the workers
        yield "core", core.describe(status["core"]["reason"])
    if "launched" in status:  # by the optional C implementation of `appswitch run`
        yield "launcher", f"has started {status['launched']} program{'s' * (status['launched'] != 1)}"
    yield "run dir", status["run_dir"]
    log = status.get("log", f"{status['run_dir']}/switch.log")
    yield "log", log or "standard error, because it runs in the foreground"
    yield "up for", age(status["uptime_s"])
    yield from _cluster_rows(status["cluster"]) if status["cluster"] else [("cluster", "none")]
    if gateway := status.get("gateway"):
        where = f" at {', '.join(gateway['addresses'])}; ports: {len(gateway['ports'])}" if gateway["addresses"] else ""
        yield "gateway", " and ".join(gateway["roles"]) + where
    for name in ("programs", "services", "restarts"):
        yield name, status[name]
    if show_all:
        yield from ((process["role"], f"pid {process['pid']}") for process in status["processes"])
    else:
        others = [process["role"] for process in status["processes"] if not process["role"].startswith("worker")]
        yield "processes", f"{', '.join(others)}, workers: {len(status['processes']) - len(others)}"
    for row in status.get("missing", []):  # a kernel feature, the effect of its absence, and what provides it
        yield f"no {row['feature']}", f"{row['without']} ({row['since']})"


def _cluster_rows(cluster: Row) -> Iterator[tuple[str, str]]:
    yield "cluster", f"{cluster['label']}, as {cluster['name']} at {cluster['address'] or 'no address'}"
    if serf := cluster.get("serf"):
        security = "encrypted" if serf["encrypted"] else "unencrypted: anyone who reaches it can join"
        yield "serf", f"port {serf['port']}, {security}"
    if key := cluster.get("key"):
        used = key["worn"]  # the fraction of the packets that one key may encrypt; at one half it is rotated
        advice = "" if used < 0.5 else ": if it is not rotated automatically, see `appswitch key --help`"
        yield "key", f"{key['name']}, {100 * used:.0f} % used{advice}"


def _problem_rows(status: Row, show_all: bool) -> list[tuple[str, str]]:
    rows = []
    for row in status["fenced"]:
        program = f"{row['name'] or 'without a name'}, pid {row['pid']}, user {row['uid']}"
        rows.append((f"fenced: program {row['program']}", f"{program}: {row['reason']}"))
    rows += [(f"unserved: pid {row['pid']}", f"{row['command']}: {REMEDY}") for row in status["unserved"]]
    if len(rows) > _MAX_PROGRAMS and not show_all:
        rows[_MAX_PROGRAMS:] = [("…", f"{len(rows) - _MAX_PROGRAMS} more programs: see --all")]
    rows += [("problem", problem) for problem in status.get("problems", [])]
    return rows or [("problems", "none" if "problems" in status else "this switch's version does not report it")]


def _counter_rows(counts: dict[str, int], show_all: bool) -> list[tuple[str, str]]:
    """Return the table rows of the most important nonzero counters, or of all counters."""
    nonzero = [name for name in counters.DESCRIPTIONS if counts.get(name)]
    ranked = [name for name in nonzero if name not in _DETAIL_COUNTERS]
    ranked.sort(key=lambda name: (name in _TRAFFIC_COUNTERS, -counts[name]))
    shown = list(counters.DESCRIPTIONS) if show_all else ranked[:_MAX_COUNTERS]
    rows = [(name, f"{counts.get(name, 0)} {counters.DESCRIPTIONS[name]}") for name in shown]
    if len(nonzero) > len(shown):
        rows.append(("other counters", f"{len(nonzero) - len(shown)} have changed: see --all"))
    return rows


COMMAND = Command(
    "status",
    "[OPTIONS]",
    "Show the switch's status, its problems, and the counters that have changed since it started.",
    (Option("--all", "", "show every process and counter", short="-a"), OUTPUT, RUN_DIR),
    main,
    """
JSON: {version, run_dir, log (null for standard error), uptime_s, programs, services, workers, restarts, processes:
[{role, pid}], counters: {name: number}, capabilities: [text], problems: [text]}, and these keys.
traps, denied and strangers count the trapped calls, the connections that policy denied, and those that were closed
because they came from outside AppSwitch.
core: {compiled, reason} says whether the optional C extension is in use, or why not.
launched counts the programs that the optional C launcher has started since the supervisor process began.
range is the network of the virtual IPs.
cluster is null, or {label, name, address, key: {name, worn}, serf: {port, encrypted} or null}; worn is how much of its
encryption limit the key has used, from 0 to 1.
trust_problems: [text] lists the problems of a secure cluster.
missing: [{feature, since, without}] lists each feature that the kernel lacks, what provides it, and the consequence.
unserved: [{pid, uid, name, command}] lists the programs that have outlived their switch and must be restarted.
fenced: [{program (id), name, pid, uid, reason}] lists the programs that have stalled a worker, and now have their own.
gateway is null, or {roles, addresses, ports, problems}.
gateway_connections: {ingress, egress} counts open connections, including those of replaced gateway processes.""",
)
