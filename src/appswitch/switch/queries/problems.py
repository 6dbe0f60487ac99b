"""Finds the problems that the table and the supervisor's state show. `status` adds them to the measured ones."""

import time
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress

from appswitch.cluster import member_list, policy_heads
from appswitch.cluster.router.membership import NO_ADDRESS_PROBLEM
from appswitch.linux.process import procfs, vitals
from appswitch.model import states, switch_health
from appswitch.model.address import unpack
from appswitch.model.apps import app_tags, singletons
from appswitch.model.cluster import host_release
from appswitch.model.marks import DRAIN, HOST
from appswitch.model.secure import tunnel_health
from appswitch.model.service import Service
from appswitch.model.switch_health import HealthProblem
from appswitch.model.unreachable_hosts import unreachable_hosts
from appswitch.switch import published_ports
from appswitch.switch.policy import health, owners
from appswitch.switch.queries.rows import StatusRow
from appswitch.switch.queries.view import Row, View
from appswitch.switch.registry import SIGNAL_TRACER
from appswitch.table.containers import blocked_hosts
from appswitch.table.store import Table
from appswitch.table.telemetry.counters import INTERNAL_ERRORS
from appswitch.util.text.names import describe_each

_MAX_NAMES_LISTED = 3


def problems(
    view: View, table: Table, rows: list[Service], members: dict[str, Row], status: StatusRow
) -> list[HealthProblem]:
    """Return the problems. `rows` are this host's services, and `status` is the rest of the status document."""
    others = {name: member for name, member in members.items() if member_list.is_switch(member) and not member["own"]}
    by_kind: dict[str, Iterable[str]] = {
        switch_health.HOST: _host_problems(view, table, status),
        switch_health.POLICY: health.problems(status["policy"], is_gateway=bool(status["gateway"])),
        switch_health.TRUST: [*status["trust_problems"], *_tunnel_failures(others)],
        switch_health.CLUSTER: [*_cluster_problems(table, others), *_missing_hosts(view)],
        switch_health.PROGRAMS: _program_problems(view, table, rows),
        switch_health.GATEWAY: _summarize(
            "ports that the gateway cannot open", (status["gateway"] or {}).get("problems", ()), "services"
        ),
    }
    return [HealthProblem(kind, text) for kind, texts in by_kind.items() for text in texts]


def _host_problems(view: View, table: Table, status: StatusRow) -> Iterator[str]:
    yield from view.problems
    if DRAIN in table.marks.of(HOST):
        yield "this host is drained: to undo that, run `appswitch undrain --host .`"
    if view.cluster and not view.cluster["address"]:
        yield NO_ADDRESS_PROBLEM
    if errors := status["counters"][INTERNAL_ERRORS]:
        yield f"errors inside the switch: {errors}; see `appswitch logs --level error`"


def _cluster_problems(table: Table, others: dict[str, Row]) -> Iterator[str]:
    alive = [name for name, member in others.items() if member["state"] == "alive"]
    silent = unreachable_hosts({"name": name, **member} for name, member in others.items())
    policy = policy_heads.head_of(table).current
    refused = member_list.incompatible(others)
    other_policy = [
        name for name in alive if name not in refused and policy_heads.head_of(table, name).current != policy
    ]
    yield from host_release.refusals(refused)
    yield from _summarize("hosts that do not answer", silent, "members")
    yield from _blocked_hosts(table)
    yield from _summarize("hosts with another policy", other_policy, "members")
    save_errors = {name: error for name, error in table.records.save_errors().items() if name in alive}
    yield from describe_each(save_errors)[:_MAX_NAMES_LISTED]


def _missing_hosts(view: View) -> Iterator[str]:
    if names := _list_names((view.cluster or {}).get("missing", ())):
        yield (
            f"hosts that have been missing for over a day: {names}; check their power and network, or run "
            "`appswitch members remove NAME` if one is gone for good"
        )


def _program_problems(view: View, table: Table, rows: list[Service]) -> Iterator[str]:
    denied = [entry.identity.label for entry in view.entries if table.policy.owners() and owners.refusal(table, entry)]
    not_up = [f"{row.label or unpack(row.vip)}:{row.port} ({row.state})" for row in rows if row.state != states.UP]
    unused_ports = [entry.identity.label for entry in view.entries if published_ports.problem(entry, rows, time.time())]
    yield from _summarize("programs that claim what the policy reserves for others", denied, "denials")
    yield from _summarize("names that the applications of two folders have", _contested_names(view, table), "ps")
    yield from _summarize("singletons that run more than once", _duplicate_singletons(view, table), "app ps")
    yield from _summarize("services that are not up", not_up, "services")
    yield from _summarize("programs with a published port that does not work", unused_ports, "ps")
    yield from _summarize("programs that were killed because their tracer died", view.killed_with_tracer, "logs")
    for name, pid in _detached_processes(view):
        if vitals.is_stopped(pid):
            yield f"{name} does not answer, because it is stopped: run `kill -CONT {pid}`"
        elif not vitals.could_open(pid, switch_health.MIN_FREE_DESCRIPTORS):
            yield f"{name} is out of file descriptors: raise the limit of process {pid} with `prlimit`"


def _detached_processes(view: View) -> Iterator[tuple[str, int]]:
    """Yield the name and ID of the processes that serve only some programs or connections, and cannot be pinged."""
    yield from (("a former gateway", pid) for role, pid in view.processes if role == "former gateway")
    for entry in view.entries:
        if "tracer_done" in entry.fds or SIGNAL_TRACER in entry.fds:
            with suppress(OSError):  # the program's first process has exited
                if pid := int(procfs.status(entry.pid)["TracerPid"]):
                    yield f"the tracer of {entry.identity.label}", pid


def _blocked_hosts(table: Table) -> Iterator[str]:
    if names := _list_names(blocked_hosts.recent(table, time.time())):
        yield (
            f"direct connections to {names} fail, so pods reach them over the pod network: open the ports of "
            "`up --port-range` between the nodes"
        )


def _tunnel_failures(members: dict[str, Row]) -> Iterator[str]:
    """Yield one message for each failure that the tunnels to these members have."""
    names: defaultdict[str, list[str]] = defaultdict(list)
    for name, member in sorted(members.items()):
        if member["state"] != "left" and (failure := (member.get("tunnel") or {}).get("fault")):
            names[failure].append(name)
    for failure, affected in names.items():
        first = members[affected[0]]["tunnel"]
        yield tunnel_health.describe(failure, _list_names(affected), first["port"], first["address"])


def _duplicate_singletons(view: View, table: Table) -> Iterator[str]:
    """Yield each singleton that runs on several hosts, with those."""
    parts = singletons.running_parts(table.records.of_kind(singletons.PART_RECORD))
    for label in {part.label for part in parts if part.is_singleton}:
        hosts = {part.host for part in parts if part.label == label}
        if len(hosts) > 1:
            yield f"{label} (on {_list_names(host or view.host or '' for host in hosts)})"


def _contested_names(view: View, table: Table) -> list[str]:
    """Return the names that applications in different folders use at the same time.

    `run` refuses the second one. But an application that lost its name to an owner regains it when the policy changes.
    """
    files: defaultdict[str, set[str]] = defaultdict(set)
    for entry in view.entries:
        if (app_files := app_tags.file_digests(entry.identity.tags)) and not owners.refusal(table, entry):
            files[entry.identity.name_or_address] |= app_files
    return [name for name, paths in files.items() if len(paths) > 1]


def _summarize(description: str, names: Iterable[str], command: str) -> list[str]:
    """Return one message that lists the first few `names` and points to `command`, or none if there are no names."""
    listed = _list_names(names)
    return [f"{description}: {listed}; see `appswitch {command}`"] if listed else []


def _list_names(names: Iterable[str]) -> str:
    unique = sorted(set(names))
    more = f" and {len(unique) - _MAX_NAMES_LISTED} more" if len(unique) > _MAX_NAMES_LISTED else ""
    return ", ".join(unique[:_MAX_NAMES_LISTED]) + more
