"""Aggregates flows (recorded connection attempts) for `appswitch top`, the map of `appswitch ui`, and the metrics.

`traffic` gives rates and setup times over the last seconds, for each service and each *link*, a pair of client and
service. `flow_totals` gives counts and histograms since the switch started.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from functools import cache
from itertools import accumulate
from typing import Any

from appswitch.control.requests import GetTraffic
from appswitch.linux.events import clock
from appswitch.model.address import unpack
from appswitch.model.apps import app_tags
from appswitch.model.telemetry.flow import DENIED, PASSED, Flow
from appswitch.model.telemetry.traffic import TrafficLoad
from appswitch.switch.api import documents
from appswitch.switch.queries.connections import connections_with_peer_parts, virtual_endpoint
from appswitch.switch.queries.fan_out import gather
from appswitch.switch.queries.refused_parts import with_part
from appswitch.switch.queries.view import Row, View
from appswitch.table.store import Table
from appswitch.table.telemetry import dns_names, flows
from appswitch.table.telemetry.history import Reading

_DEFAULT_WINDOW_SECONDS = 10
_GROUP_KEYS = {"links": ("client", "client_host", "service"), "services": ("name", "host")}
#: The bounds of the histogram's buckets, as powers of two in microseconds: 16 µs, 64 µs, … 4 s.
_BUCKET_EXPONENTS = range(4, 23, 2)
_Sums = dict[str, defaultdict[tuple[Any, ...], TrafficLoad]]


def traffic(view: View, table: Table, request: GetTraffic) -> documents.Traffic | Row:
    """Return the load of each link and service, summed over the queried hosts. Another host gets a packed `Row`."""
    if request.part:  # another host is asking, and does the summing
        return _local_result(view, table, request)
    sums: _Sums = {group: defaultdict(TrafficLoad) for group in _GROUP_KEYS}

    def add_result(_: str, result: Any) -> None:
        for group, keys in _GROUP_KEYS.items():
            for (names, packed), detail in zip(result[group], result["details"][group], strict=True):
                if len(names) != len(keys) or not all(isinstance(name, str | None) for name in names):
                    raise TypeError(group)
                sums[group][tuple(names)].add(TrafficLoad.from_packed(packed).with_details(detail))

    warnings = gather(view, table, lambda _: request, lambda _: _local_result(view, table, request), add_result)
    states: defaultdict[tuple[str, str | None], Counter[str]] = defaultdict(Counter)
    for instance in table.all_services():
        states[instance.label or unpack(instance.vip), instance.host or view.host][instance.state] += 1
    for service in states:
        sums["services"].setdefault(service, TrafficLoad())
    links: list[documents.Link] = []
    for client, client_host, name in sorted(sums["links"], key=str):
        load = _load_document(sums["links"][client, client_host, name])
        links.append({"client": client, "client_host": client_host, "service": name, **load})
    services: list[documents.ServiceLoad] = []
    for name, host in sorted(sums["services"], key=str):
        load = _load_document(sums["services"][name, host])
        counts = states[name, host]
        services.append({"name": name, "host": host, **load, "instances": counts.total(), "states": dict(counts)})
    return {"warnings": warnings, "links": links, "services": services}


def _load_document(load: TrafficLoad) -> documents.Load:
    return {
        "connects": load.connects,
        "connects_per_s": round(load.connects_per_s, 3),
        "refusals": load.refusals,
        "refusals_per_s": round(load.refusals_per_s, 3),
        "reason": load.reason,
        "open": load.open,
        "setup_median_us": load.quantile(0.5),
        "setup_p99_us": load.quantile(0.99),
        "denied": load.denied,
        "unresolved": load.unresolved,
        "refused_port": load.refused_port,
        "dns_name": load.dns_name,
    }


def _local_result(view: View, table: Table, request: GetTraffic) -> Row:
    """Return this host's sums of recent flows and open connections, packed for sending to another host."""
    seconds = request.seconds or _DEFAULT_WINDOW_SECONDS
    sums: _Sums = {group: defaultdict(TrafficLoad) for group in _GROUP_KEYS}
    now, looked_up = clock.now(), dns_names.read(view.run_dir.table)
    for reading in flows.read(view.run_dir.table, {}):
        for flow, load in loads(reading, now, seconds):
            service = with_part(table, flow).service or flow.destination
            load.dns_name = looked_up.get((flow.client, service))
            sums["links"][flow.client, view.host, service].add(load)
            sums["services"][service, view.host if flow.host == "" else flow.host].add(load)
    identities, names_of = {entry.number: entry.identity for entry in view.entries}, cache(table.names_of)

    @cache
    def service_at(program: int, peer: str) -> str:
        vip, port = virtual_endpoint(table, identities[program], peer)
        rows = table.lookup(vip, port)[0]
        if len({row.label for row in rows}) == 1:
            return rows[0].label or unpack(vip)
        names = [row.name for row in rows] or names_of(vip)
        return (names and names[0]) or unpack(vip)

    for end in connections_with_peer_parts(view, table):
        label = app_tags.row_label(end)
        if end["side"] == "server":
            sums["services"][label, view.host].open += 1
        else:
            service = end["peer_part"] or service_at(end["program"], end["peer"])
            sums["links"][label, view.host, service].add(TrafficLoad(open=1, dns_name=looked_up.get((label, service))))
    packed: Row = {group: [(key, load.packed()) for key, load in sums[group].items()] for group in sums}
    return packed | {"details": {group: [load.details() for load in sums[group].values()] for group in sums}}


def loads(reading: Reading, now: int, seconds: float) -> Iterator[tuple[Flow, TrafficLoad]]:
    """Yield each distinct flow's load over the last `seconds`, or over the time that the ring buffer covers if less."""
    earliest = now - seconds * 1e9
    if reading.lost and reading.records:
        oldest, newest = reading.time_of(0), reading.time_of(-1)  # nanoseconds since boot, as is `now`
        if oldest > earliest:
            seconds = max(1, max(now, newest) - oldest) / 1e9
    times = defaultdict(list)
    for timestamp, key, microseconds in reversed(reading.records):
        if timestamp < earliest:
            break
        times[key].append(microseconds)
    for key, values in reversed(times.items()):  # the most recent flow comes last
        flow, count = Flow(*reading.descriptions[key]), len(values)
        if flow.verdict in PASSED:
            yield flow, TrafficLoad(count, count / seconds, setups=Counter(filter(None, values)))
        else:
            load = TrafficLoad(refusals=count, refusals_per_s=count / seconds, reason=flow.rule)
            load.denied = count if flow.verdict == DENIED else 0
            load.unresolved = count if flow.is_lookup else 0
            load.refused_port = flow.port or None
            yield flow, load


def flow_totals(view: View, _: Table) -> list[Row]:
    """Return the totals by service and verdict. The sum and the buckets cover only the `timed` (measured) flows."""
    rows = []
    for (service, verdict), (microseconds, untimed, *counts) in sorted(flows.totals(view.run_dir.table).items()):
        cumulative = list(accumulate(counts, initial=0))
        rows.append(
            {
                "service": service,
                "verdict": verdict,
                "count": untimed + cumulative[-1],
                "timed": cumulative[-1],
                "setup_sum_s": microseconds / 1e6,
                "buckets": [[2**power / 1e6, cumulative[power]] for power in _BUCKET_EXPONENTS],
            }
        )
    return rows
