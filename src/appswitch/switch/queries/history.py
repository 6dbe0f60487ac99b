"""Answers to `flows` and `events`. Each host reads its part; the asked one merges the parts.

A cursor tells, for each host and ring, how many records the caller has had.
"""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from operator import itemgetter
from typing import Any

from appswitch.control.errors import SwitchError
from appswitch.control.requests import HistoryQuery, ListEvents, ListFlows
from appswitch.control.validation import schema_of
from appswitch.linux import clock
from appswitch.model.app_tags import aliases
from appswitch.model.event import KINDS, Event
from appswitch.model.flow import ALLOWED, LIMIT, LIMIT_MOST, VERDICTS, Flow, matches
from appswitch.model.service import PROTOCOLS
from appswitch.switch.queries.parts import gather
from appswitch.switch.queries.view import Row, View, iso
from appswitch.table import dns_names
from appswitch.table import events as event_file
from appswitch.table import flows as flow_files
from appswitch.table.history import Reading
from appswitch.table.store import Table

_TEXT, _NUMBER = str | None, int | None
#: What another host's rows must have, beside their time.
_SHAPES: dict[str, dict[str, Any]] = {
    "flows": {"client": str, "program": _NUMBER, "client_host": _TEXT, "service": _TEXT, "destination": str}
    | {"port": int, "protocol": str, "instance": _NUMBER, "host": _TEXT, "transport": _TEXT, "verdict": str}
    | {"rule": _TEXT, "setup_us": _NUMBER, "dns_name": _TEXT},
    "events": {"host": _TEXT, "kind": str, "action": str, "name": str, "detail": str},
}
#: Keys that hosts of version 0.2.0 do not send.
_DEFAULTS = {"dns_name": None}


def flows(view: View, table: Table, query: ListFlows) -> Row:
    client, service, verdicts = query.client, query.service, query.verdicts or VERDICTS
    layouts = tuple({flow_files.OF_ALLOWED if one == ALLOWED else flow_files.OF_OTHERS for one in verdicts})
    looked_up = dns_names.read(view.run_dir.table)

    def select(fields: Sequence[Any]) -> Row | None:
        flow = Flow(*fields)
        address = f"[{flow.destination}]" if ":" in flow.destination else flow.destination
        dns_name = None if flow.service else looked_up.get((flow.client, flow.destination))
        labels = aliases(flow.service) if flow.service else (dns_name,) if dns_name else ()
        names = *labels, flow.destination, *(f"{label}:{flow.port}" for label in (*labels, address))
        if flow.verdict not in verdicts or not matches(client, *aliases(flow.client)) or not matches(service, *names):
            return None
        host = view.host if flow.host == "" else flow.host
        row = flow._asdict() | {"client_host": view.host, "host": host, "protocol": PROTOCOLS[flow.protocol]}
        return row | {"dns_name": dns_name}

    def part(request: HistoryQuery) -> Row:
        found = _part("flows", flow_files.read(view.run_dir.table, request.seen or {}, layouts), select, request)
        if not flow_files.is_complete(view.run_dir.table):
            found["warnings"].append(f"some flows are not recorded, because {view.run_dir} was full")
        return found

    return _merged("flows", view, table, query, part)


def events(view: View, table: Table, query: ListEvents) -> Row:
    name, kinds = query.name, query.kinds or KINDS

    def select(fields: Sequence[Any]) -> Row | None:
        event = Event(*fields)
        is_wanted = event.kind in kinds and matches(name, *aliases(event.name))
        return {"host": view.host, **event._asdict()} if is_wanted else None

    def part(request: HistoryQuery) -> Row:
        return _part("events", event_file.read(view.run_dir.table, request.seen or {}, kinds), select, request)

    return _merged("events", view, table, query, part)


def _part(what: str, readings: list[Reading], select: Callable[[Any], Row | None], request: HistoryQuery) -> Row:
    now, boot, limit = clock.now(), clock.boot(), _limit(request)
    earliest = 0 if request.seconds is None else now - request.seconds * 1e9
    found = []
    for reading in readings:
        rows = {key: select(fields) for key, fields in reading.descriptions.items()}
        found += [(at, row, value) for at, key, value in reading.records if at >= earliest and (row := rows[key])]
    found.sort(key=itemgetter(0))
    shown = found[max(0, len(found) - limit) :]
    if len(shown) == limit:
        earliest = shown[0][0] if shown else now
    lost, warnings = sum(reading.lost for reading in readings), []
    whole_from = max((one.records[0][0] if one.records else now for one in readings if one.lost), default=0)
    following = request.seen is not None
    if not following and whole_from > max(0, earliest):
        warnings.append(
            f"{lost:,} older {what} were overwritten: the last {(now - whole_from) / 1e9:,.1f} s are complete"
        )
    return {
        "now": time.time(),
        "rows": [row | {"time": boot + at / 1e9, "setup_us": value or None} for at, row, value in shown],
        "seen": {reading.id: reading.written for reading in readings if reading.written},
        "lost": lost + len(found) - len(shown) if following else 0,
        "warnings": warnings,
    }


def _merged(what: str, view: View, table: Table, query: HistoryQuery, part: Callable[[HistoryQuery], Row]) -> Row:
    if query.part:
        return part(query)
    cursor, shape, asked = _cursor(query.cursor), _SHAPES[what], time.time()
    rows: list[Row] = []
    warnings: list[str] = []
    lost = 0

    def take(host: str, found: Row) -> None:
        nonlocal lost
        # A host whose clock is plainly not ours has its times moved to ours.
        shift = 0 if asked <= found["now"] <= time.time() else asked - found["now"]
        theirs = [_DEFAULTS | row for row in found["rows"]]
        if not all(isinstance(row[key], kind) for row in theirs for key, kind in shape.items()):
            raise TypeError(what)
        rows.extend([{"time": iso(row["time"] + shift)} | {key: row[key] for key in shape} for row in theirs])
        cursor[host] = {ring: count for ring, count in dict(found.get("seen") or {}).items() if type(count) is int}
        lost += int(found["lost"])
        warnings.extend(f"{host}: {text}" if host else text for text in found["warnings"])

    problems = gather(view, table, lambda host: query | HistoryQuery(cursor=None, seen=cursor.get(host)), part, take)
    rows.sort(key=itemgetter("time"))
    surplus = max(0, len(rows) - _limit(query))
    return {
        what: rows[surplus:],
        "cursor": base64.urlsafe_b64encode(json.dumps(cursor, separators=(",", ":")).encode()).decode().rstrip("="),
        "lost": lost + surplus if query.cursor else 0,
        "warnings": warnings + problems,
    }


def _cursor(text: str | None) -> dict[str, dict[str, int]]:
    with suppress(ValueError, RecursionError):
        cursor = json.loads(base64.urlsafe_b64decode(text + "==")) if text else {}
        if schema_of(dict[str, dict[str, int]]).accepts(cursor):
            return cursor
    raise SwitchError("invalid cursor: give the one from the last response, or none")


def _limit(query: HistoryQuery) -> int:
    return LIMIT if query.limit is None else min(query.limit, LIMIT_MOST)
