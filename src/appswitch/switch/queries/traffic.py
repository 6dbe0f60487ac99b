"""Sums of flows: rates and set-up times of the last seconds, and totals since the switch came up."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from functools import cache
from itertools import accumulate
from typing import Any

from appswitch.control.requests import GetTraffic
from appswitch.linux import clock
from appswitch.model import app_tags
from appswitch.model.address import pack, unpack
from appswitch.model.flow import DENIED, PASSED, Flow
from appswitch.model.routing.resolve import where
from appswitch.model.traffic import Load
from appswitch.switch.queries.connections import connections
from appswitch.switch.queries.parts import gather
from appswitch.switch.queries.peer_parts import with_peer_parts
from appswitch.switch.queries.view import Row, View
from appswitch.table import dns_names, flows
from appswitch.table.history import Reading
from appswitch.table.store import Table

_SECONDS = 10
_KEYS = {"links": ("client", "client_host", "service"), "services": ("name", "host")}
#: Of the powers of two, those that bound a bucket: 16 µs, 64 µs, … 4 s.
_BOUNDS = range(4, 23, 2)
_Sums = dict[str, defaultdict[tuple[str | None, ...], Load]]


def traffic(view: View, table: Table, request: GetTraffic) -> Row:
    if request.part:
        return _part(view, table, request)
    sums: _Sums = {what: defaultdict(Load) for what in _KEYS}

    def take(_: str, part: Any) -> None:
        for what, keys in _KEYS.items():
            details = part["details"][what] if "details" in part else [{}] * len(part[what])
            for (names, packed), more in zip(part[what], details, strict=True):
                if len(names) != len(keys) or not all(isinstance(name, str | None) for name in names):
                    raise TypeError(what)
                sums[what][tuple(names)].add(Load.of(packed).with_details(more))

    found: Row = {"warnings": gather(view, table, lambda _: request, lambda _: _part(view, table, request), take)}
    states: defaultdict[tuple[str, str | None], Counter[str]] = defaultdict(Counter)
    for instance in table.all_services():
        states[instance.label or unpack(instance.vip), instance.host or view.host][instance.state] += 1
    for service in states:
        sums["services"].setdefault(service, Load())
    for what, keys in _KEYS.items():
        loads = sums[what]
        found[what] = [dict(zip(keys, key, strict=True)) | loads[key].document() for key in sorted(loads, key=str)]
    for row in found["services"]:
        counts = states[row["name"], row["host"]]
        row |= {"instances": counts.total(), "states": dict(counts)}
    return found


def _part(view: View, table: Table, request: GetTraffic) -> Row:
    seconds = request.seconds or _SECONDS
    sums: _Sums = {what: defaultdict(Load) for what in _KEYS}
    now, looked_up = clock.now(), dns_names.read(view.run_dir.table)
    for reading in flows.read(view.run_dir.table, {}):
        for flow, load in loads(reading, now, seconds):
            service = flow.service or flow.destination
            load.dns_name = looked_up.get((flow.client, service))
            sums["links"][flow.client, view.host, service].add(load)
            sums["services"][service, view.host if flow.host == "" else flow.host].add(load)
    identities, names_of = {entry.number: entry.identity for entry in view.entries}, cache(table.names_of)

    @cache
    def service_at(program: int, peer: str) -> str:
        address, _, port = peer.rpartition(":")
        vip, _ = where(identities[program], pack(address.strip("[]")))
        names = [row.name for row in table.lookup(vip, int(port))[0]] or names_of(vip)
        return (names and names[0]) or unpack(vip)

    for end in with_peer_parts(view, table, connections(view)):
        own = app_tags.row_label(end)
        if end["side"] == "server":
            sums["services"][own, view.host].open += 1
        else:
            service = end["peer_part"] or service_at(end["program"], end["peer"])
            sums["links"][own, view.host, service].add(Load(open=1, dns_name=looked_up.get((own, service))))
    part: Row = {what: [(key, load.packed()) for key, load in found.items()] for what, found in sums.items()}
    return part | {"details": {what: [load.details() for load in found.values()] for what, found in sums.items()}}


def loads(reading: Reading, now: int, seconds: float) -> Iterator[tuple[Flow, Load]]:
    """A ring that holds less than so many seconds gives its rates for the time that it holds."""
    earliest = now - seconds * 1e9
    if reading.lost and reading.records and reading.records[0][0] > earliest:
        seconds = max(1, max(now, reading.records[-1][0]) - reading.records[0][0]) / 1e9
    times = defaultdict(list)
    for moment, key, microseconds in reversed(reading.records):
        if moment < earliest:
            break
        times[key].append(microseconds)
    for key, values in reversed(times.items()):  # the one that happened last comes last
        flow, count = Flow(*reading.descriptions[key]), len(values)
        if flow.verdict in PASSED:
            yield flow, Load(count, count / seconds, setups=Counter(filter(None, values)))
        else:
            load = Load(refusals=count, refusals_per_s=count / seconds, reason=flow.rule)
            load.denied, load.unresolved = count * (flow.verdict == DENIED), count * flow.is_lookup
            load.refused_port = flow.port or None
            yield flow, load


def flow_totals(view: View, _: Table) -> list[Row]:
    """`timed`: the flows whose set-up was measured; the sum and the buckets are of those."""
    rows = []
    for (service, verdict), (microseconds, untimed, *counts) in sorted(flows.totals(view.run_dir.table).items()):
        below = list(accumulate(counts, initial=0))
        rows.append(
            {
                "service": service,
                "verdict": verdict,
                "count": untimed + below[-1],
                "timed": below[-1],
                "setup_sum_s": microseconds / 1e6,
                "buckets": [[2**power / 1e6, below[power]] for power in _BOUNDS],
            }
        )
    return rows
