"""`appswitch status`: shows the version, cluster, processes, problems and counters of the switch, the per-host daemon.

Two kinds of programs count as problems. A "fenced" one has stalled a worker (a process that answers programs' socket
calls), and was given a worker of its own. An "unserved" one has outlived its switch, and has no network.
"""

import json
from collections.abc import Iterator, Sequence

from appswitch.cli.ask import ask, check_answering
from appswitch.cli.main import print_result
from appswitch.cli.output import fault_text, layout
from appswitch.cli.output.formatting import Row, age, printable, table, terminal_width
from appswitch.cli.parsing.options import OUTPUT, RUN_DIR, Command, Option, Values
from appswitch.control import listings
from appswitch.control.requests import GetStatus, ListServices
from appswitch.model.apps import app_tags
from appswitch.switch.unserved_programs import REMEDY
from appswitch.table.telemetry import counters
from appswitch.trap import core

_HEADER = ("WHAT", "VALUE")
#: Without --all, at most this many counters and programs with problems are shown.
_MAX_COUNTERS, _MAX_PROGRAMS = 6, 3
#: Counters of normal traffic are listed after those that indicate trouble. `counters.DESCRIPTIONS` explains each name.
_TRAFFIC_COUNTERS = {
    *("unix", "tcp", "remote", "egress", "arrived", "exposed", "gateway_in", "gateway_out", "conversations"),
}
#: These counters are listed first, however small they are, because they count what was lost at a limit.
_LOSS_COUNTERS = {name for name in counters.DESCRIPTIONS if "_evicted" in name or "_dropped" in name}
#: These counters appear only with --all.
_DETAIL_COUNTERS = {
    *("traps", "accepted", "core_calls", "core_arrivals", "dns_answered", "dns_forwarded", "dns_cached"),
    *("gossip_sent", "gossip_received", "gossip_compared", "gossip_whole", "serf_sent", "serf_received"),
    *("serf_messages", "datagrams", "udp_sent", "udp_arrived", "udp_asked", "offloaded", "datagrams_offloaded"),
    *("gateway_bytes", "datagrams_refused", "core_assisted", "python_events", "dns_offloaded"),
    *("udp_batched", "core_datagrams"),
}


def main(values: Values) -> int:
    check_answering(values)
    status, show_all = listings.status(ask(values, GetStatus())), values.flag("--all")
    if values.one("--output") == "json":
        return print_result(json.dumps(status, indent=2))
    return print_result(describe(status, ask(values, ListServices()), terminal_width(), show_all=show_all))


def describe(status: Row, listeners: Sequence[Row], width: int | None, *, show_all: bool) -> str:
    """Format the status, with its problems first: as paragraphs for a terminal of that `width`, or as one table."""
    problems, counts = _problem_rows(status, show_all), _counter_rows(status["counters"], show_all)
    overview = list(_overview_rows(status, listeners))
    warnings = [("warning", text) for text in status.get("warnings", [])]
    injected = [(f"injected fault {row['id']}", _fault_text(row)) for row in status.get("injected_faults", [])]
    if width is None:
        no_problems = ("problems", "none" if "problems" in status else "this switch's version does not report it")
        details = _detail_rows(status, show_all)
        return table(_HEADER, [*(problems or [no_problems]), *warnings, *injected, *overview, *details, *counts])
    overview += _detail_rows(status, show_all) if show_all else _unusual_rows(status)
    paragraphs = [_problem_lines(status, problems, width), _pairs(overview, width)]
    for _, text in warnings:
        paragraphs[0] += layout.wrap(printable(f"Warning: {text}"), width)
    for subject, text in injected:
        paragraphs[0] += layout.wrap(f"{subject.capitalize()}: {text}", width)
    if counts:
        paragraphs.append(["Since it started:", *_pairs(counts, width)])
    return "\n\n".join("\n".join(lines) for lines in paragraphs)


def _fault_text(row: Row) -> str:
    return f"{fault_text.describe(row)}; {_plural(row['hits'], 'hit')}, ends in {age(row['expires_in'])}"


def _problem_lines(status: Row, problems: Sequence[tuple[str, str]], width: int) -> list[str]:
    if not problems:
        return ["The switch is up, and has no problems." if "problems" in status else "The switch is up."]
    count = len(status["fenced"]) + len(status["unserved"]) + len(status.get("problems", []))
    lines = [f"The switch is up, but has {_plural(count, 'problem')}:"]
    for subject, text in problems:
        first, *others = layout.wrap(
            printable(text if subject in ("problem", "…") else f"{subject}: {text}"), width - 4
        )
        lines += [f"  - {first}", *(f"    {line}" for line in others)]
    return lines


def _pairs(rows: Sequence[tuple[str, object]], width: int) -> list[str]:
    """Return the lines of an indented list of labels, each with its value beside it."""
    size = max(len(label) for label, _ in rows)
    lines = (line for label, value in rows for line in layout.continued([label, printable(value)], width - size - 4))
    return [f"  {layout.align(line, [size, 0])}" for line in lines]


def _overview_rows(status: Row, listeners: Sequence[Row]) -> Iterator[tuple[str, object]]:
    """Yield the rows that describe the switch."""
    yield "programs", status["programs"]
    yield "services", _count_services(listeners, status["services"])
    yield from _cluster_rows(status["cluster"]) if status["cluster"] else [("cluster", "none")]
    if gateway := status["gateway"]:
        where = f" at {', '.join(gateway['addresses'])}; ports: {len(gateway['ports'])}" if gateway["addresses"] else ""
        yield "gateway", " and ".join(gateway["roles"]) + where
    yield "version", status["version"]
    yield "up for", age(status["uptime_s"])
    yield "run dir", status["run_dir"]
    yield "log", status["log"] or "standard error, because it runs in the foreground"


def _count_services(listeners: Sequence[Row], local_count: int) -> str:
    """Count the services by name, as the map does, and their listeners, which are the rows of `appswitch services`."""
    services = len({app_tags.row_label(row) or row["vip"] for row in listeners})
    here = f", {local_count} on this host" if any(row["host"] for row in listeners) else ""
    if services == len(listeners) and not here:
        return str(services)
    return f"{services} ({_plural(len(listeners), 'listener')}{here})"


def _detail_rows(status: Row, show_all: bool) -> Iterator[tuple[str, object]]:
    """Yield the rows about the switch's internals, which a terminal shows only with --all."""
    yield "core", core.describe(status["core"]["reason"])  # the optional C extension that speeds up the workers
    reader = status["epoll_reader"]  # the BPF program that keeps connects fast in large servers
    yield "epoll reader", "in use" if reader["in_use"] else f"not in use, because {reader['reason']}"
    yield "launcher", f"has started {_plural(status['launched'], 'program')}"  # the C version of `appswitch run`
    yield "restarts", status["restarts"]
    if show_all:
        yield from ((process["role"], f"pid {process['pid']}") for process in status["processes"])
    else:
        others = [process["role"] for process in status["processes"] if not process["role"].startswith("worker")]
        yield "processes", f"{', '.join(others)}, workers: {len(status['processes']) - len(others)}"
    for row in status["missing"]:  # a kernel feature, the effect of its absence, and what provides it
        yield f"no {row['feature']}", f"{row['without']} ({row['since']})"


def _unusual_rows(status: Row) -> Iterator[tuple[str, object]]:
    """Yield a brief form of those details that differ from the usual."""
    if not status["core"]["compiled"]:
        yield "core", core.describe(status["core"]["reason"])
    if status["restarts"]:
        yield "restarts", status["restarts"]
    if missing := [row["feature"] for row in status["missing"]]:
        yield "missing", f"{', '.join(missing)}: --all shows the effects"


def _plural(number: int, noun: str) -> str:
    return f"{number} {noun}{'s' * (number != 1)}"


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
    return rows + [("problem", problem) for problem in status.get("problems", [])]


def _counter_rows(counts: dict[str, int], show_all: bool) -> list[tuple[str, str]]:
    """Return the table rows of the most important nonzero counters, or of all counters."""
    nonzero = [name for name in counters.DESCRIPTIONS if counts.get(name)]
    ranked = [name for name in nonzero if name not in _DETAIL_COUNTERS]
    ranked.sort(key=lambda name: (name not in _LOSS_COUNTERS, name in _TRAFFIC_COUNTERS, -counts[name]))
    shown = list(counters.DESCRIPTIONS) if show_all else ranked[:_MAX_COUNTERS]
    rows = [(name, f"{counts.get(name, 0)} {counters.DESCRIPTIONS[name]}") for name in shown]
    if len(nonzero) > len(shown):
        rows.append(("other counters", f"{len(nonzero) - len(shown)} changed: see --all"))
    return rows


COMMAND = Command(
    "status",
    "[OPTIONS]",
    "Show the switch's problems, its state, and the counters that have changed since it started.",
    (Option("--all", "", "show every process, counter and missing kernel feature", short="-a"), OUTPUT, RUN_DIR),
    main,
    """
Each process of the switch is asked, and one that does not answer within 3 s is a problem. The exit code is 0 whenever
the switch answers.

Services are counted by name, as on the map. `appswitch services` has a row for each of their listeners.

JSON: {version, run_dir, log (null for standard error), uptime_s, programs, services, workers, restarts, processes:
[{role, pid}], counters: {name: number}, capabilities: [text], problems: [text], warnings: [text]}, and these keys.
health: {live, ready, processes: {role: serving | starting | failing}, problems: [{kind, text, pid, live, ready}]}. live
is false for a problem that restarting a process cures, and ready for a fault of this host that keeps it from serving.
services counts this host's listeners.
traps, denied and strangers count the trapped calls, the connections that policy denied, and those that were closed
because they came from outside AppSwitch.
core: {compiled, reason} says whether the optional C extension is in use, or why not.
epoll_reader: {in_use, reason} says the same of the BPF program that keeps connects fast in large servers.
launched counts the programs that the optional C launcher has started since the supervisor process began.
range is the network of the virtual IPs.
cluster is null, or {label, name, address, key: {name, worn}, serf: {port, encrypted} or null, missing: [name]}; worn is
how much of its encryption limit the key has used, from 0 to 1, and missing has the hosts that failed over a day ago.
trust_problems: [text] lists the problems of a secure cluster.
missing: [{feature, since, without}] lists each feature that the kernel lacks, what provides it, and the consequence.
unserved: [{pid, uid, name, command}] lists the programs that have outlived their switch and must be restarted.
fenced: [{program (id), name, pid, uid, reason}] lists the programs that have stalled a worker, and now have their own.
injected_faults lists the faults in force, as `appswitch fault list` does.
gateway is null, or {roles, addresses, ports, problems}.
gateway_connections: {ingress, egress} counts open connections, including those of replaced gateway processes.""",
)
