"""Builds the list of problems that `appswitch status` shows: one message for each kind of problem."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Iterable, Iterator

from appswitch.cluster import member_list, policy_heads
from appswitch.model import states
from appswitch.model.address import unpack
from appswitch.model.apps import app_tags
from appswitch.model.marks import DRAIN, HOST
from appswitch.model.secure import tunnel_health
from appswitch.model.service import Service
from appswitch.router.membership import NO_ADDRESS_PROBLEM
from appswitch.switch import published_ports
from appswitch.switch.policy import health, owners
from appswitch.switch.queries.rows import StatusRow
from appswitch.switch.queries.view import Row, View
from appswitch.table.containers import blocked_hosts
from appswitch.table.store import Table

_MAX_NAMES_LISTED = 3


def problems(view: View, table: Table, rows: list[Service], status: StatusRow) -> list[str]:
    """Return the messages. `rows` are this host's services, and `status` is the rest of the status document."""
    members = table.members()
    host_states = {
        name: member["state"] for name, member in members.items() if member_list.is_switch(member) and not member["own"]
    }
    alive = [name for name, state in host_states.items() if state == "alive"]
    silent = [name for name, state in host_states.items() if state in ("suspect", "failed")]
    policy = policy_heads.head_of(table).current
    other_policy = [name for name in alive if policy_heads.head_of(table, name).current != policy]
    denied = [entry.identity.label for entry in view.entries if table.policy.owners() and owners.refusal(table, entry)]
    not_up = [f"{row.label or unpack(row.vip)}:{row.port} ({row.state})" for row in rows if row.state != states.UP]
    unused_ports = [entry.identity.label for entry in view.entries if published_ports.problem(entry, rows, time.time())]
    messages = [
        *health.problems(status["policy"], is_gateway=bool(status["gateway"])),
        *_summarize("programs that claim what the policy reserves for others", denied, "denials"),
        *_summarize("names that the applications of two folders have", _contested_names(view, table), "ps"),
        *_summarize("hosts that do not answer", silent, "members"),
        *status["trust_problems"],
        *_tunnel_faults({name: members[name] for name in (*alive, *silent)}),
        *_blocked_hosts(table),
        *_summarize("hosts with another policy", other_policy, "members"),
        *_summarize("services that are not up", not_up, "services"),
        *_summarize("programs with a published port that does not work", unused_ports, "ps"),
        *_summarize("programs that were killed because their tracer died", view.killed_with_tracer, "logs"),
        *_summarize("ports that the gateway cannot open", (status["gateway"] or {}).get("problems", ()), "services"),
    ]
    if DRAIN in table.marks.of(HOST):
        messages.append("this host is drained: to undo that, run `appswitch undrain --host .`")
    if view.cluster and not view.cluster["address"]:
        messages.append(NO_ADDRESS_PROBLEM)
    if faults := status["counters"]["faults"]:
        messages.append(f"errors inside the switch: {faults}; see `appswitch logs --level error`")
    return messages


def _blocked_hosts(table: Table) -> Iterator[str]:
    if names := _list_names(blocked_hosts.recent(table, time.time())):
        yield (
            f"direct connections to {names} fail, so pods reach them over the pod network: open the ports of "
            "`up --port-range` between the nodes"
        )


def _tunnel_faults(members: dict[str, Row]) -> Iterator[str]:
    """Yield one message for each fault that the tunnels to these members have."""
    names: defaultdict[str, list[str]] = defaultdict(list)
    for name, member in sorted(members.items()):
        if fault := (member.get("tunnel") or {}).get("fault"):
            names[fault].append(name)
    for fault, affected in names.items():
        first = members[affected[0]]["tunnel"]
        yield tunnel_health.describe(fault, _list_names(affected), first["port"], first["address"])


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
