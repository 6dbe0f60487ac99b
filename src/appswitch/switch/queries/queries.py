"""Builds the JSON answers to `status`, `ps`, `services`, `members`, `denials`, `inspect` and `resolve`.

switch/api/documents.py explains each key. Times are ISO 8601 in UTC, and durations in seconds. *Unserved* programs have
outlived their switch. *Fenced* ones stalled a worker (a process that answers their calls), and now have their own.
"""

import os
import time
from collections.abc import Iterable
from dataclasses import replace
from functools import cache
from typing import TypedDict

from appswitch import __version__
from appswitch.cluster import member_list
from appswitch.cluster.ownership import RowCheck
from appswitch.control.requests import Inspect, ListPrograms, ResolveTarget
from appswitch.linux import features
from appswitch.linux.isolation import namespace, program_cgroup
from appswitch.linux.process import procfs
from appswitch.linux.sockets import sock_diag
from appswitch.model import switch_health
from appswitch.model.address import unpack
from appswitch.model.apps import app_tags
from appswitch.model.apps.focus import FocusState
from appswitch.model.containers import engine_tags
from appswitch.model.identity import Tags
from appswitch.model.options import allow_list
from appswitch.model.routing import granting
from appswitch.model.service import PROTOCOLS, UDP, Service
from appswitch.model.states import DENIED, UP
from appswitch.switch import logfile, published_ports, unserved_programs
from appswitch.switch.api import documents
from appswitch.switch.outside_claims import OutsideClaims
from appswitch.switch.policy import exchange
from appswitch.switch.policy import health as policy_health
from appswitch.switch.queries import inspection, port_owners, resolution, slow_programs
from appswitch.switch.queries.connections import connections_with_peer_parts
from appswitch.switch.queries.gateways import GatewayListing
from appswitch.switch.queries.problems import problems
from appswitch.switch.queries.rows import InspectionRow, MemberRow, PortOwnerRow, ProgramRow, ResolutionRow, StatusRow
from appswitch.switch.queries.view import Row, View, format_endpoint, iso
from appswitch.switch.registry import ProgramEntry
from appswitch.table import instances
from appswitch.table.cluster.trust import PROBLEMS as TRUST_PROBLEMS
from appswitch.table.store import Table
from appswitch.table.telemetry import counters, gateway_gauges
from appswitch.trap import core
from appswitch.util import previous_release
lazy from appswitch.switch.faults.requests import rows


class _State(TypedDict):
    state: str
    state_reason: str | None


class _TagLists(TypedDict):
    tags: list[str]
    engine_tags: list[str]


def status(view: View, table: Table) -> StatusRow:
    stats = view.run_dir.stats
    total = summed(counters.read(f"{stats}/{name}") for name in sorted(os.listdir(stats)))
    rows = live_services(table)
    hosts = switch_health.current_members(table.members(), view.health)
    document: StatusRow = {
        "version": __version__,
        "capabilities": list(previous_release.CAPABILITIES),
        "core": core.document(),
        "epoll_reader": {"in_use": view.why_no_epoll_reader is None, "reason": view.why_no_epoll_reader},
        "launched": view.launched,
        "run_dir": view.run_dir.path,
        "range": str(view.network),
        "dns_forward": view.dns_forward,
        "log": view.run_dir.log if logfile.is_ours(view.run_dir.log) else None,
        "uptime_s": round(time.monotonic() - view.started, 1),
        "programs": len(view.entries),
        "services": len(rows),
        "traps": total.get("traps", 0),
        "denied": total.get("denied", 0),
        "strangers": total.get("strangers", 0),
        "workers": view.workers,
        "restarts": view.restarts,
        "processes": [{"role": role, "pid": pid} for role, pid in view.processes],
        "counters": total,
        "cluster": view.cluster,
        "policy": policy_health.summary(table),
        "gateway": GatewayListing(table, view.host).status(),
        "gateway_connections": gateway_gauges.read(view.run_dir.state),
        "unserved": [
            {"pid": row["pid"], "uid": row["uid"], "name": row["name"], "command": row["argv"]}
            for row in unserved_programs.running(view.run_dir)
        ],
        "missing": [
            {"feature": name, "since": features.FEATURES[name].since, "without": without}
            for name, without in view.missing
        ],
        "fenced": [
            {
                "program": entry.number,
                "name": entry.identity.name,
                "pid": entry.pid,
                "uid": entry.identity.uid,
                "reason": entry.fenced,
            }
            for entry in view.entries
            if entry.fenced
        ],
        "injected_faults": _injected_faults(table),
        "trust_problems": [] if view.health.is_router_out else table.records.get(TRUST_PROBLEMS, "") or [],
        "problems": [],
        "warnings": [
            *view.warnings,
            *policy_health.unenforced(table, view.confinement_gap),
            *switch_health.warnings(hosts),
            *slow_programs.warnings(view),
            *OutsideClaims(view.network, view.upstreams, view.outside_addresses).summary(table),
        ],
        "health": {},
    }
    health = view.health.with_problems(problems(view, table, rows, hosts, document))
    document["problems"] = [problem.text for problem in health.problems]
    document["health"] = health.document()
    return document


def _injected_faults(table: Table) -> list[documents.FaultDocument]:
    if not table.has_faults():
        return []

    return rows(table)


def summed(counts: Iterable[dict[str, int]]) -> dict[str, int]:
    total = dict.fromkeys(counters.DESCRIPTIONS, 0)
    for count in counts:
        for name, value in count.items():
            total[name] = total.get(name, 0) + value
    return total


def live_services(table: Table) -> list[Service]:
    """Return this host's services, without closed listeners: a worker removes their rows only some time later."""
    if not (rows := table.services()):
        return []
    with sock_diag.open_socket() as netlink:
        listeners = sock_diag.unix_listeners(netlink)
    return [row for row in rows if row.proto == UDP or listeners.get(row.cookie)]


def services(view: View, table: Table) -> list[documents.Service]:
    now = time.time()
    own_host = view.host
    rows = live_services(table) + [row for row in table.all_services() if row.remote]
    rows.sort(key=lambda row: (row.vip, row.port, row.proto, row.since, row.host, row.instance))
    gateways = GatewayListing(table, own_host)
    entries = {entry.number: entry for entry in view.entries}
    claims = RowCheck(table.policy.owners(), table.policy.claimant)

    def state(row: Service) -> _State:
        if claims.owners and not row.remote and (denial := claims.service(row)):
            return {"state": DENIED, "state_reason": denial}
        return {"state": row.state, "state_reason": None if row.state == UP else table.marks.reason(row)}

    names = FocusState.from_document(table.focus()).url_names()
    hostnames = {
        (each.host, each.program): each.hostname
        for vip in {each.vip for each in table.instances.all() if each.hostname}
        for each in instances.under(table, vip)
    }
    return [
        {
            "name": row.name,
            "part": row.part,
            "vip": unpack(row.vip),
            "port": row.port,
            "protocol": PROTOCOLS.get(row.proto, str(row.proto)),
            "instance": row.instance,
            "program": row.program,
            "bound": unpack(row.bound),
            "address": format_endpoint(*row.real) if row.real[0] else None,
            "listener": row.listener or None,
            "transport": row.transport,
            "balance": row.balance,
            **_tag_fields(row.tags),
            "since_s": round(max(0.0, now - row.since), 1),
            "host": row.host or own_host,
            "weight": row.weight,
            **state(row),
            "uid": row.uid,
            "gateways": gateways.rows_for_service(row),
            "published": [
                str(endpoint) for endpoint in published_ports.leading_to(entries.get(row.program), row, rows, names)
            ],
            "hostname": hostnames.get((row.host, row.program)) or None,
        }
        for row in rows
    ]


def resolve(view: View, table: Table, request: ResolveTarget) -> ResolutionRow:
    return resolution.resolution(view, table, live_services(table), request)


def inspect(view: View, table: Table, request: Inspect) -> InspectionRow:
    """Return the rows of all listings that concern one target."""
    entries, rows = inspection.select(request.target, view.entries, services(view, table), table, view.host)
    selected_view = replace(view, entries=entries)
    # List the connections of all programs, because over TCP both ends are in the client's network namespace.
    ends = connections_with_peer_parts(view, table)
    return inspection.compose(
        table, entries, programs(selected_view, live_services(table)), rows, ends, denials(view, table)
    )


def members(view: View, table: Table) -> list[MemberRow]:
    if not (records := switch_health.current_members(table.members(), view.health)):
        return []
    service_counts = table.counts()
    gateways = GatewayListing(table, view.host)
    own_count = len(live_services(table))
    drained = table.drained_hosts()
    incompatible = member_list.incompatible(records)
    return [
        {
            "name": name,
            "address": record["address"],
            "port": record["port"],
            "state": record["state"],
            "since": iso(member_list.since(record)),
            "services": (own_count if record["own"] else service_counts[name])
            if member_list.is_switch(record)
            else None,
            "programs": record["programs"] if member_list.is_switch(record) else None,
            "own": record["own"],
            "drained": ("" if record["own"] else name) in drained,
            "standby": record.get("standby", False),
            "version": record["version"],
            "release": record.get("release") or None,
            "incompatible": name in incompatible,
            **exchange.member_fields(table, "" if record["own"] else name),
            "kind": record.get("kind", member_list.SWITCH),
            "tags": record.get("tags", {}),
            "gateway": gateways.roles(name),
            "tunnel": record.get("tunnel"),
        }
        for name, record in sorted(records.items())
    ]


def ps(
    view: View, table: Table, request: ListPrograms
) -> list[ProgramRow] | list[documents.Connection] | list[PortOwnerRow]:
    """Return this host's programs or, if the request asks for that, their connections or the listeners on a port."""
    if request.connections:
        return connections_with_peer_parts(view, table)
    rows = live_services(table)
    if request.port is not None:
        return port_owners.at_port(view, rows, request.port, FocusState.from_document(table.focus()).url_names())
    program_rows = programs(view, rows)
    for row, entry in zip(program_rows, view.entries, strict=True):
        if problem := published_ports.problem(entry, rows, time.time()):
            row["problem"] = problem
        if entry.options.enforces_allow_list:
            row["allow_list"] = allow_list.entries_of(entry.options.egress_allow)
    unserved: list[ProgramRow] = [
        {
            "id": None,
            "pid": row["pid"],
            "uid": row["uid"],
            "name": row["name"],
            "part": app_tags.part_of(row["name"], app_tags.pairs(row["tags"])),
            "vip": row["vip"],
            "tags": row["tags"],
            "engine_tags": [],
            "command": row["argv"],
            "since": iso(row["since"]),
            "services": [],
            "fenced": None,
            "generator": None,
            "hostname": None,
            "problem": unserved_programs.REMEDY,
        }
        for row in unserved_programs.running(view.run_dir)
    ]
    return program_rows + unserved


def programs(view: View, rows: list[Service]) -> list[ProgramRow]:
    """Return a row for each program of the view. `rows` are this host's services."""
    ports: dict[int, set[int]] = {}
    for row in rows:
        ports.setdefault(row.program, set()).add(row.port)
    return [
        {
            "id": entry.number,
            "pid": _live_pid(entry),
            "uid": entry.identity.uid,
            "name": entry.identity.name,
            "part": entry.identity.part,
            "vip": unpack(entry.identity.vip),
            "tags": (tags := _tag_fields(entry.identity.tags))["tags"],
            "engine_tags": tags["engine_tags"],
            "command": list(entry.argv),
            "since": iso(entry.since),
            "services": sorted(ports.get(entry.number, ())),
            "fenced": entry.fenced or None,
            "generator": entry.options.generator,
            "hostname": entry.hostname,
        }
        for entry in view.entries
    ]


def _live_pid(entry: ProgramEntry) -> int:
    """Return the pid of the program's first process, or of another of its processes if the first has exited."""
    try:
        network_namespace = namespace.of_socket(entry.diags.queries)
    except OSError:
        return entry.pid
    if program_cgroup.namespace_of(entry.pid) == network_namespace:
        return entry.pid
    return next((pid for pid in procfs.processes() if program_cgroup.namespace_of(pid) == network_namespace), entry.pid)


def denials(view: View, table: Table) -> list[documents.Denial]:
    confined = {entry.number: entry for entry in view.entries if entry.options.enforces_allow_list}
    matcher = cache(allow_list.AllowList)

    def advice(row: Row) -> str | None:
        if (entry := confined.get(row["program"])) is None or (wanted := granting.advised_entry(row["rule"])) is None:
            return None
        if granting.has_entry(matcher(entry.options.egress_allow), wanted):
            return None
        return granting.allow_command(entry.identity.label if entry.identity.name else str(entry.number), wanted)

    return [
        {
            "time": iso(row["time"]),
            "client": row["client"],
            "service": row["service"],
            "destination": row["destination"],
            "port": row["port"],
            "rule": row["rule"],
            "program": row["program"],
            "tags": row["tags"],
            "count": row.get("count", 1),
            "first": iso(row.get("first", row["time"])),
            "dns_name": row.get("name"),
            "advice": advice(row),
        }
        for row in table.denials()
    ]


def _tag_fields(tags: Tags) -> _TagLists:
    """Format tags, listing those that name a container's networks separately as `engine_tags`."""
    keys = (engine_tags.ACCESS, engine_tags.NETWORK) if engine_tags.values(tags, engine_tags.ACCESS) else ()
    return {
        "tags": [f"{key}={value}" for key, value in tags if key not in keys],
        "engine_tags": [f"{key}={value}" for key, value in tags if key in keys],
    }
