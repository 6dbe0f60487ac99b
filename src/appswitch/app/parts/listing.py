"""Builds the rows of `appswitch app ps` for one copy, from its runner's status and from the switch."""

import os
from collections import defaultdict
from contextlib import suppress
from itertools import combinations
from typing import Any, NamedTuple

from appswitch.app import status
from appswitch.app.docker_plan import PROXY_PART
from appswitch.app.file.document import EXTERNAL, ONCE, format_names
from appswitch.app.parts import diagnosis, readiness
from appswitch.app.parts.readiness import Observation
from appswitch.app.parts.remote_parts import ClusterParts, RemoteInstance
from appswitch.app.plan import Part, Plan
from appswitch.app.status import InstanceStatus
from appswitch.app.store import docker_status
from appswitch.app.store.state import RunStatus, StateDir
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.model.serving.port_conflicts import Claimant


class ContestedPort(NamedTuple):
    """An exclusive port that different parts hold on different hosts."""

    port: int
    holders: list[tuple[str, str]]  # each part's label and host


def observe(run_dir: RunDir, run: RunStatus) -> Observation | None:
    """Ask the switch about all of a copy's names. Return None if it does not answer."""
    observed = None
    with suppress(SwitchError):
        names = {row.label.partition("/")[0] for row in run.parts}  # "shop" of "shop/api"
        observed = readiness.observe(run_dir, run.digest, names)
        running_names = {program.name for program in observed.own_programs(run.digest) if program.name}
        if missing := running_names - observed.hosts.keys():
            observed = readiness.observe(run_dir, run.digest, {*observed.hosts, *missing})
    return observed


def rows(
    run: RunStatus, observed: Observation | None, *, has_runner: bool, is_folder_gone: bool = False
) -> list[dict[str, Any]]:
    """Return a row for each instance of a copy's parts and each server of `app run`, with its ports if known."""
    ports, localhost, published = {}, {}, {}
    if observed:
        for program in observed.own_programs(run.digest):
            ports[program.pid] = sorted({each.port for each in observed.listeners_of(program)})
            localhost[program.pid] = program.localhost
            published[program.pid] = program.published
    instances = diagnosis.diagnose_copy(run, observed, has_runner=has_runner)
    instances += diagnosis.command_servers(run, observed) if observed else []
    return [
        {
            "app": run.name,
            "folder": os.path.dirname(run.file),
            "folder_gone": is_folder_gone,
            "part": row.name,
            "name": row.label,
            "state": row.state,
            "outdated": row.is_outdated and has_runner,
            "detail": row.detail,
            "pid": row.pid,
            "ports": ports.get(row.pid or 0, []),
            "published": list(published.get(row.pid or 0) or ()),
            "links": row.urls,
            "focused": bool(observed and observed.focused),
            "localhost": list(localhost.get(row.pid or 0) or ()),
        }
        for row in instances
    ]


def container_rows(
    copy: StateDir, run: RunStatus, observed: Observation | None, *, is_folder_gone: bool = False
) -> list[dict[str, Any]]:
    """Return a row with the keys of a part's for each running container of a copy with its own Docker."""
    if (docker := docker_status.read(copy)) is None or not copy.has_runner():
        return []
    found = []
    for container in sorted(docker.containers, key=lambda each: each.name):
        name, label = f"docker:{container.name}", f"{run.name}/{PROXY_PART}"
        row = InstanceStatus(name, name, label, (), status.RUNNING, "", container.pid)
        [fields] = rows(run._replace(ended=True, parts=[row]), None, has_runner=False, is_folder_gone=is_folder_gone)
        ports = sorted({port for port, _ in container.ports})
        found.append(fields | {"ports": ports, "focused": bool(observed and observed.focused)})
    return found


def with_other_hosts(local: list[dict[str, Any]], plan: Plan, cluster: ClusterParts) -> list[dict[str, Any]]:
    """Add to this host's rows those of other hosts and of the parts that run nowhere, and give each its `host`."""
    elsewhere = {instance.label for instance in cluster.instances}
    combined = [
        row | {"host": cluster.observed.host}
        for row in local
        if row["state"] != status.STOPPED or row["name"] not in elsewhere  # a part that has moved is listed once
    ]
    listed = elsewhere | {row["name"] for row in local}
    parts = {part.label: part for part in plan.parts.values() if part.kind != EXTERNAL}
    absent = [_absent_instance(part, cluster) for label, part in parts.items() if label not in listed]
    combined += [_remote_row(plan, parts.get(each.label), each) for each in (*cluster.instances, *absent)]
    for part in duplicate_singletons(plan, cluster):
        for row in (row for row in combined if row["name"] == part.label):
            row["detail"] = "; ".join(filter(None, ["this singleton runs more than once", row["detail"]]))
    for port, holders in contested_ports(plan, cluster.observed):
        for row in (row for row in combined if (row["name"], row["host"]) in holders):
            row["detail"] = "; ".join(filter(None, [f"another part also holds port {port}", row["detail"]]))
    order = {label: index for index, label in enumerate(parts)}
    return sorted(combined, key=lambda row: (order.get(row["name"], len(order)), row["host"] or ""))


def duplicate_singletons(plan: Plan, cluster: ClusterParts) -> list[Part]:
    """Return the singletons that run on several hosts."""
    marked = (part for part in plan.parts.values() if part.is_singleton or part.label in cluster.remembered.singletons)
    return [part for part in marked if len(cluster.hosts_of(part.label)) + cluster.runs_here(part.label) > 1]


def contested_ports(plan: Plan, observed: Observation) -> list[ContestedPort]:
    """Return the ports that one of their holders would have been refused, if they all ran on one host."""
    claimants = {part.label: Claimant(part.has_exclusive_ports, part.label) for part in plan.parts.values()}
    holders: defaultdict[tuple[str | None, str, int], set[tuple[str, str]]] = defaultdict(set)
    for listener in observed.listeners:
        if listener.label in claimants and listener.is_server:
            host = listener.host or observed.host or ""
            holders[listener.name, listener.protocol, listener.port].add((listener.label, host))
    contested: defaultdict[tuple[str | None, int], set[tuple[str, str]]] = defaultdict(set)
    for (name, _, port), places in holders.items():
        for (label, host), (other_label, other_host) in combinations(places, 2):
            if host != other_host and claimants[label].excludes(claimants[other_label]):
                contested[name, port] |= {(label, host), (other_label, other_host)}
    return sorted(ContestedPort(port, sorted(places)) for (_, port), places in contested.items())


def _absent_instance(part: Part, cluster: ClusterParts) -> RemoteInstance:
    if part.kind == ONCE and part.marker is None:
        return RemoteInstance(part.label, "", state=status.UNKNOWN, detail="only its host knows whether it has run")
    holder = cluster.remembered.singletons.get(part.label)
    if hosts := [host for host in cluster.unreachable if holder in (None, host)]:
        activity = "have finished" if part.kind == ONCE else "still run"
        detail = f"{format_names(hosts)} {'are' if hosts[1:] else 'is'} unreachable, and may {activity} it"
    else:
        detail = "no host has finished it" if part.kind == ONCE else "it runs on no host"
    if holder:
        detail += f"; {holder} had it last"
    return RemoteInstance(part.label, "", state=status.MISSING, detail=detail)


def _remote_row(plan: Plan, part: Part | None, instance: RemoteInstance) -> dict[str, Any]:
    """Return a row with the keys of a local one. `part` is None if only the other host's file has it."""
    key = part.key if part else instance.label.partition("/")[2]
    row = InstanceStatus(key, key, instance.label, (), instance.state, instance.detail, instance.pid)
    [fields] = rows(RunStatus(plan.name, plan.file, ended=True, parts=[row]), None, has_runner=False)
    return fields | {"ports": list(instance.ports), "host": instance.host or None}
