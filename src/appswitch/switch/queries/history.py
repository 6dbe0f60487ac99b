"""Answers `appswitch flows` (past connection attempts) and `appswitch events`.

Each host reads its own records from ring buffer files, and the host that was asked merges the results by time. A reply
has a cursor with which the caller can ask for newer records: it holds the count already read from each host's rings.
"""

import base64
import json
import time
from bisect import bisect_right
from collections.abc import Callable, Sequence
from contextlib import suppress
from operator import itemgetter
from typing import Any, NamedTuple, get_type_hints

from appswitch.control.errors import SwitchError
from appswitch.control.requests import HistoryQuery, ListEvents, ListFlows
from appswitch.linux.events import clock
from appswitch.model.apps.app_tags import aliases
from appswitch.model.service import ICMP, PROTOCOLS
from appswitch.model.telemetry.event import KINDS, Event
from appswitch.model.telemetry.flow import ALLOWED, DEFAULT_LIMIT, MAX_LIMIT, VERDICTS, Flow, matches
from appswitch.switch.api import documents
from appswitch.switch.queries.fan_out import gather
from appswitch.switch.queries.refused_parts import with_part
from appswitch.switch.queries.view import Row, View, iso
from appswitch.table.store import Table
from appswitch.table.telemetry import dns_names
from appswitch.table.telemetry import events as event_file
from appswitch.table.telemetry import flows as flow_files
from appswitch.table.telemetry.history import Reading
from appswitch.util.text.annotated import schema_of

_PROTOCOLS = PROTOCOLS | {ICMP: "icmp"}
#: The document that each row of a listing is.
_DOCUMENTS = {"flows": documents.Flow, "events": documents.Event}


class _Selection(NamedTuple):
    """The rows for the records of one description, or None to skip them. At each of `changes`, the next row applies."""

    rows: Sequence[Row | None]
    changes: Sequence[int] = ()

    def at(self, timestamp: int) -> Row | None:
        return self.rows[bisect_right(self.changes, timestamp)]


def flows(view: View, table: Table, query: ListFlows) -> Row:
    client, service, verdicts = query.client, query.service, query.verdicts or VERDICTS
    layouts = tuple({flow_files.ALLOWED_RING if verdict == ALLOWED else flow_files.OTHERS_RING for verdict in verdicts})
    looked_up = dns_names.read_timelines(view.run_dir.table)

    def select(fields: Sequence[Any]) -> _Selection:
        flow = with_part(table, Flow(*fields))
        timeline = None if flow.service else looked_up.get((flow.client, flow.destination))
        if timeline is None:
            return _Selection([to_row(flow, None)])
        by_name = {name: to_row(flow, name) for name in set(timeline.names)}
        return _Selection([by_name[name] for name in timeline.names], timeline.changes)

    def to_row(flow: Flow, dns_name: str | None) -> Row | None:
        address = f"[{flow.destination}]" if ":" in flow.destination else flow.destination
        labels = aliases(flow.service) if flow.service else (dns_name,) if dns_name else ()
        # The filter may name the destination by label or by address, with or without the port.
        names = *labels, flow.destination, *(f"{label}:{flow.port}" for label in (*labels, address))
        if flow.verdict not in verdicts or not matches(client, *aliases(flow.client)) or not matches(service, *names):
            return None
        host = view.host if flow.host == "" else flow.host
        row = flow._asdict() | {"client_host": view.host, "host": host, "protocol": _PROTOCOLS[flow.protocol]}
        return row | {"dns_name": dns_name}

    def read_local(request: HistoryQuery) -> Row:
        readings = flow_files.read(view.run_dir.table, request.seen or {}, layouts)
        result = _local_result("flows", readings, select, request)
        if not flow_files.is_complete(view.run_dir.table):
            result["warnings"].append(f"some flows are not recorded, because {view.run_dir} was full")
        return result

    return _merge_hosts("flows", view, table, query, read_local)


def events(view: View, table: Table, query: ListEvents) -> Row:
    name, kinds = query.name, query.kinds or KINDS

    def select(fields: Sequence[Any]) -> _Selection:
        event = Event(*fields)
        is_wanted = event.kind in kinds and matches(name, *aliases(event.name))
        return _Selection([{"host": view.host, **event._asdict()} if is_wanted else None])

    def read_local(request: HistoryQuery) -> Row:
        return _local_result("events", event_file.read(view.run_dir.table, request.seen or {}, kinds), select, request)

    return _merge_hosts("events", view, table, query, read_local)


def _local_result(
    listing: str, readings: list[Reading], select: Callable[[Any], _Selection], request: HistoryQuery
) -> Row:
    """Build this host's result: the newest records within the limits. `select` turns a description into rows.

    A ring's records are (nanoseconds since boot, key in its `descriptions`, setup time in microseconds or 0).
    """
    now, boot, limit = clock.now(), clock.boot(), _limit(request)
    earliest = 0 if request.seconds is None else now - request.seconds * 1e9
    matching = []
    for reading in readings:
        selections = {key: select(fields) for key, fields in reading.descriptions.items()}
        matching += [
            (timestamp, row, value)
            for timestamp, key, value in reading.records
            if timestamp >= earliest and (row := selections[key].at(timestamp - 1000 * value))
        ]
    matching.sort(key=itemgetter(0))
    newest = matching[max(0, len(matching) - limit) :]
    if len(newest) == limit:
        earliest = next((timestamp for timestamp, _, _ in newest), now)
    lost, warnings = sum(reading.lost for reading in readings), []
    oldest_times = (ring.time_of(0) if ring.records else now for ring in readings if ring.lost)
    complete_since = max(oldest_times, default=0)  # no ring has overwritten a later record
    following = request.seen is not None  # the caller has a cursor
    if not following and complete_since > max(0, earliest):
        warnings.append(
            f"{lost:,} older {listing} were overwritten: the last {(now - complete_since) / 1e9:,.1f} s are complete"
        )
    return {
        "now": time.time(),
        "rows": [row | {"time": boot + timestamp / 1e9, "setup_us": value or None} for timestamp, row, value in newest],
        "seen": {reading.id: reading.written for reading in readings if reading.written},
        "lost": lost + len(matching) - len(newest) if following else 0,
        "warnings": warnings,
    }


def _merge_hosts(
    listing: str, view: View, table: Table, query: HistoryQuery, read_local: Callable[[HistoryQuery], Row]
) -> Row:
    """Merge the results of all queried hosts. If another host is asking (`query.part`), return only the local one."""
    if query.part:
        return read_local(query)
    cursor = _decode_cursor(query.cursor)
    row_types = _row_types(listing)
    asked_at = time.time()
    rows: list[Row] = []
    warnings: list[str] = []
    lost = 0

    def add_result(host: str, result: Row) -> None:
        nonlocal lost
        # If a host's clock clearly differs from ours, shift its timestamps to our clock.
        shift = 0 if asked_at <= result["now"] <= time.time() else asked_at - result["now"]
        host_rows = result["rows"]
        if not all(isinstance(row[key], kind) for row in host_rows for key, kind in row_types.items()):
            raise TypeError(listing)
        rows.extend([{"time": iso(row["time"] + shift)} | {key: row[key] for key in row_types} for row in host_rows])
        cursor[host] = {ring: count for ring, count in dict(result.get("seen") or {}).items() if type(count) is int}
        lost += int(result["lost"])
        warnings.extend(f"{host}: {text}" if host else text for text in result["warnings"])

    problems = gather(
        view, table, lambda host: query | HistoryQuery(cursor=None, seen=cursor.get(host)), read_local, add_result
    )
    rows.sort(key=itemgetter("time"))
    surplus = max(0, len(rows) - _limit(query))
    return {
        listing: rows[surplus:],
        "cursor": base64.urlsafe_b64encode(json.dumps(cursor, separators=(",", ":")).encode()).decode().rstrip("="),
        "lost": lost + surplus if query.cursor else 0,
        "warnings": warnings + problems,
    }


def _row_types(listing: str) -> dict[str, Any]:
    """Return the keys that each host's rows must have besides "time", with their types."""
    types = get_type_hints(_DOCUMENTS[listing])
    return {key: kind for key, kind in types.items() if key != "time"}


def _decode_cursor(text: str | None) -> dict[str, dict[str, int]]:
    """Decode a cursor into record counts by host and ring. Raises SwitchError if it is invalid."""
    with suppress(ValueError, RecursionError):
        cursor = json.loads(base64.urlsafe_b64decode(text + "==")) if text else {}
        if schema_of(dict[str, dict[str, int]]).accepts(cursor):
            return cursor
    raise SwitchError("invalid cursor: give the one from the last response, or none")


def _limit(query: HistoryQuery) -> int:
    return DEFAULT_LIMIT if query.limit is None else min(query.limit, MAX_LIMIT)
