"""What is wrong, as `status` tells it: one sentence for each kind of thing."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Iterable

from appswitch.model import app_tags, states
from appswitch.model.address import unpack
from appswitch.model.service import Service
from appswitch.switch import member_list, published_ports
from appswitch.switch.policy import exchange, health, owners
from appswitch.switch.queries.view import Row, View
from appswitch.table.store import Table

_NAMED = 3


def problems(view: View, table: Table, rows: list[Service], status: Row) -> list[str]:
    """`rows`: this host's."""
    members = table.members()
    others = {name: one["state"] for name, one in members.items() if member_list.is_switch(one) and not one["own"]}
    alive, policy = [name for name, state in others.items() if state == "alive"], exchange.head_of(table).current
    found = [
        *health.problems(status["policy"], is_gateway=bool(status["gateway"])),
        *_some(
            "programs that claim what the policy reserves for others",
            (one.identity.label for one in view.entries if table.policy.owners() and owners.refusal(table, one)),
            "denials",
        ),
        *_some("names that the applications of two folders have", _contested(view, table), "ps"),
        *_some(
            "hosts that do not answer", (name for name in others if others[name] in ("suspect", "failed")), "members"
        ),
        *status["trust_problems"],
        *_some(
            "hosts whose tunnel is down",
            (name for name in alive if (members[name].get("tunnel") or {}).get("state") == "down"),
            "doctor",
        ),
        *_some(
            "hosts with another policy",
            (name for name in alive if exchange.head_of(table, name).current != policy),
            "members",
        ),
        *_some(
            "services that are not up",
            (f"{row.label or unpack(row.vip)}:{row.port} ({row.state})" for row in rows if row.state != states.UP),
            "services",
        ),
        *_some(
            "programs that do not listen on their published ports",
            (one.identity.label for one in view.entries if published_ports.problem(one, rows, time.time())),
            "ps",
        ),
        *_some("programs that were killed because their tracer died", view.killed_with_tracer, "logs"),
        *_some("ports that the gateway cannot open", (status["gateway"] or {}).get("problems", ()), "services"),
    ]
    if states.DRAIN in table.marks.of(states.HOST):
        found.append("this host is drained: to undo that, run `appswitch undrain --host .`")
    if view.cluster and not view.cluster["address"]:
        found.append("this host has no address by which others could reach it: see `appswitch logs`")
    if faults := status["counters"]["faults"]:
        found.append(f"errors inside the switch: {faults}; see `appswitch logs --level error`")
    return found


def _contested(view: View, table: Table) -> list[str]:
    """`run` refuses the second. But one that had lost its name to an owner gets it back when the policy changes."""
    files: defaultdict[str, set[str]] = defaultdict(set)
    for entry in view.entries:
        if (own := app_tags.files(entry.identity.tags)) and not owners.refusal(table, entry):
            files[entry.identity.name_or_address] |= own
    return [name for name, found in files.items() if len(found) > 1]


def _some(what: str, names: Iterable[str], command: str) -> list[str]:
    found = sorted(set(names))
    more = f" and {len(found) - _NAMED} more" if len(found) > _NAMED else ""
    return [f"{what}: {', '.join(found[:_NAMED])}{more}; see `appswitch {command}`"] if found else []
