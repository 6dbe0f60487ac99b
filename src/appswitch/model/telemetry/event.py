"""Builds the events that `appswitch events` lists.

Each function compares an object before and after a change, where None means absent, and returns the resulting events.
"""

import shlex
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from appswitch.model.address import unpack
from appswitch.model.apps import app_tags
from appswitch.model.service import TCP, Service
from appswitch.model.states import UP

SERVICE, PROGRAM, HOST, POLICY, KEY = KINDS = "service", "program", "host", "policy", "key"
CAME, WENT, CHANGED = "came", "went", "changed"
_Record = Mapping[str, Any] | None
_GONE_STATES = "failed", "left"
_MAX_COMMAND_LENGTH = 120


class Event(NamedTuple):
    kind: str
    action: str
    name: str
    detail: str


def of_service(before: Service | None, after: Service | None, reason: str = "") -> list[Event]:
    row = after or before
    if row is None or (before and after and before.state == after.state):
        return []
    detail = f"port {row.port}/{'tcp' if row.proto == TCP else 'udp'} of program {row.program}"
    if after and (before or row.state != UP):
        detail += f" is {row.state}" + (reason and f": {reason}")
    return [Event(SERVICE, _action(before, after), row.label or unpack(row.vip), detail)]


def of_program(number: int, before: _Record, after: _Record) -> list[Event]:
    record = after or before
    if not record or (before and after and list(before.get("tags", ())) == list(after.get("tags", ()))):
        return []
    if before and after:
        detail = f"program {number} has the tags: {', '.join(record['tags']) or 'none'}"
    else:
        command = shlex.join(record.get("argv", ()))[:_MAX_COMMAND_LENGTH]
        detail = f"program {number}, pid {record.get('pid')}: {command}"
    label = app_tags.label(record.get("name"), app_tags.pairs(record.get("tags", ())))
    return [Event(PROGRAM, _action(before, after), label or record.get("vip", ""), detail)]


def of_host(name: str, before: _Record, after: _Record) -> list[Event]:
    was_member, is_member = (record is not None and record["state"] not in _GONE_STATES for record in (before, after))
    old, new = (row and f"{row['state']}, at {row['address']}, version {row['version']}" for row in (before, after))
    if old == new or not (was_member or is_member):
        return []
    return [Event(HOST, _action(was_member, is_member), name, str(new or "forgotten"))]


def of_keys(before: Sequence[str], after: Sequence[str]) -> list[Event]:
    """Compare two lists of cluster key names, each of which starts with the primary key."""
    events = [Event(KEY, CAME, name, "installed") for name in after if name not in before]
    events += [Event(KEY, CHANGED, name, "it is now the primary key") for name in after[:1] if name not in before[:1]]
    return events + [Event(KEY, WENT, name, "removed") for name in before if name not in after]


def _action(before: object, after: object) -> str:
    return CHANGED if before and after else CAME if after else WENT
