"""Collects the traffic of all hosts for `appswitch policy suggest`: recorded flows and open connections.

A flow records one TCP connection or UDP conversation. Both sources become `ObservedFlow`s of client, server and port.
A `Party` is a program as a policy sees it. A gap is a warning that some traffic may be missing. The transport "ingress"
has a client outside of AppSwitch, and "egress" and "gateway" have a server there.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from typing import Any, NamedTuple

from appswitch.cli.output.formatting import Row
from appswitch.cluster import member_list
from appswitch.control import requests
from appswitch.control.requests import AskHosts, ListFlows, ListPrograms
from appswitch.model import domains
from appswitch.model.address import is_any, is_link_local, is_loopback, pack, unpack
from appswitch.model.apps import app_tags
from appswitch.model.identity import vip_behind
from appswitch.model.options.allow_list_suggestion import Lookups
from appswitch.model.policy.document.suggest import FlowEnd, ObservedFlow
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import Access
from appswitch.model.service import program_of
from appswitch.model.telemetry.flow import ALLOWED, DEFAULT_LIMIT, DENIED, FAILED, MAX_LIMIT, OUTBOUND, PASSED, REFUSED
from appswitch.switch.policy.inventory import parties
from appswitch.util.text.names import describe_each, format_hosts, group_names, merge_omissions

Ask = Callable[[requests.ControlRequest], Any]
_MAX_QUERIES = 200


class _Endpoint(NamedTuple):
    address: bytes
    port: int


def observe(ask: Ask, seconds: float) -> tuple[set[ObservedFlow], list[Party], list[str]]:
    """Return the traffic of the last `seconds` on all hosts, the running programs, and a warning for each gap."""
    status, now = ask(requests.GetStatus()), time.time()
    inventory = ask(requests.ManagePolicy(action="inventory"))
    by_id = inventory["numbers"]  # this host's programs
    programs = [Party.from_document(each) for each in (*inventory["programs"], *by_id.values())]
    targets = sorted({f"{Party.from_document(party).label}:{port}" for party, port, *_ in inventory["services"]})
    request = ListFlows(all_hosts=True, seconds=seconds, limit=MAX_LIMIT)
    rows, gaps = passed_flows(ask, request, sorted({party.label for party in programs}), targets)
    failed = ask(request | ListFlows(verdicts=[DENIED, REFUSED, FAILED]))["flows"]
    gaps += coverage_gaps(status["uptime_s"], ask(requests.ListMembers()), rows + failed, now - seconds, now)

    connections = ListPrograms(connections=True)
    remote = ask(AskHosts(request=connections.message()))
    for why, names in group_names(remote["problems"]).items():
        gaps.append(f"the open connections of {format_hosts(names)} are omitted: {why}")
    answers = [ask(connections), *remote["answers"].values()]
    ends = [end for answer in answers if isinstance(answer, list) for end in answer]
    # The inventory merges unnamed programs that differ only in their link-local addresses, so add each of them.
    for host, host_programs in ask(AskHosts(request=ListPrograms().message()))["answers"].items():
        programs += [party for party in parties(Access(), host, host_programs) if not party.name]
    seen = {flow for row in rows + failed if (flow := seen_in_flow(row))}
    seen |= set(seen_in_connections(ends, programs, rows))
    seen = with_domains(seen, lookups_of(ask(requests.ManagePolicy(action="lookups")), rows + failed))
    return seen, programs, list(dict.fromkeys(gaps))


def lookups_of(reply: Row, flows: Sequence[Row] = ()) -> Lookups:
    """Combine this host's reply to the action `lookups` with the names in flows, which may be from other hosts."""
    names: dict[tuple[str, str], list[str]] = {}
    in_flows = {(row["client"], row["destination"], row["dns_name"]) for row in flows if row.get("dns_name")}
    for client, address, name in sorted({*map(tuple, reply["lookups"]), *in_flows}):
        names.setdefault((client, address), []).append(name)
    return names


def with_domains(flows: set[ObservedFlow], lookups: Lookups) -> set[ObservedFlow]:
    """Replace each outside server's address by the names that its client looked up, if names can allow it."""
    result = set()
    for flow in flows:
        names: list[str] = []
        if flow.server.outside and domains.may_stand_for(pack(flow.server.label), exact=True):
            names += filter(domains.is_name, lookups.get((flow.client.label, flow.server.label), ()))
        result |= {flow._replace(server=FlowEnd(name, outside=True)) for name in names} or {flow}
    return result


def passed_flows(
    ask: Ask, request: ListFlows, clients: Sequence[str], targets: Sequence[str]
) -> tuple[list[Row], list[str]]:
    """Return the flows that were let through, and a warning for each gap.

    A reply has only the newest flows. If it is full, query each client and target, so that a busy one hides no others.
    """
    request = request | ListFlows(verdicts=list(PASSED))
    reply, limit = ask(request), request.limit or DEFAULT_LIMIT
    rows, gaps = _distinct(reply["flows"]), merge_omissions(reply["warnings"])
    if len(reply["flows"]) < limit:
        return rows, gaps
    complete_seconds = time.time() - _unix_time(reply["flows"][0]["time"])
    gaps.append(
        f"there are more flows than the {limit:,} of one answer: the last {complete_seconds:,.0f} s are complete, "
        "and older flows were searched by the programs that run now"
    )
    names = sorted({*clients, *(row["client"] for row in rows if row["transport"] != "ingress")})
    filters = [ListFlows(client=name) for name in names] + [ListFlows(service=target) for target in targets]
    for number, subquery in enumerate(filters):  # the loop appends to this list
        if number == _MAX_QUERIES:
            gaps.append(f"the search for older flows stopped after {_MAX_QUERIES} queries: use a shorter --since")
            break
        flows = ask(request | subquery)["flows"]
        rows += _distinct(flows)
        if len(flows) >= limit and subquery.service is None:
            filters += [subquery | ListFlows(service=target) for target in targets]
    return rows, gaps


def _distinct(rows: list[Row]) -> list[Row]:
    """Remove flows that differ only in their timing, and keep the oldest of each."""
    return list({tuple((row | {"time": 0, "setup_us": 0}).values()): row for row in reversed(rows)}.values())


def coverage_gaps(uptime: float, members: list[Row], flows: list[Row], start: float, now: float) -> Iterator[str]:
    """Yield warnings about the hosts that have not recorded flows for the whole period since `start`.

    Flows survive an upgrade, so the oldest one may show that a host has recorded for longer than its uptime.
    """
    down = []
    uptimes = {}
    for host in members or [{"name": None, "own": True, "state": "alive"}]:
        if not member_list.is_switch(host):
            continue
        since = now - uptime if host["own"] else _unix_time(host["since"])
        if host["state"] == "left":
            if since > start or host.get("standby"):
                down.append(host["name"])
        elif host["state"] == "alive":
            since = min([since, *(_unix_time(row["time"]) for row in flows if row["client_host"] == host["name"])])
            if since > start:
                uptimes[host["name"]] = round(max(0, now - since))
    if uptimes:
        span = " to ".join(f"{each:,}" for each in sorted({min(uptimes.values()), max(uptimes.values())}))
        gap = (
            f"has been up for only {span} s of the last {now - start:,.0f} s, so flows may be missing: exercise your "
            "programs first, or use a shorter --since"
        )
        yield from describe_each(dict.fromkeys(uptimes, gap)) if members else [f"this host {gap}"]
    yield from describe_each(dict.fromkeys(down, "is down or has left, so its flows are missing"))


def _unix_time(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


def seen_in_flow(row: Row) -> ObservedFlow | None:
    """Convert a flow to its client, server and port. Return None if it needs no rule."""
    destination = _parse_address(row["destination"])
    if not row["port"] or destination is None:
        return None
    same_host = row["host"] == row["client_host"]
    if row["instance"] is not None and same_host and program_of(row["instance"]) == row["program"]:
        return None  # a program always reaches itself
    is_outbound = row["transport"] in OUTBOUND
    if is_loopback(destination) or is_any(destination):
        if is_outbound:
            return None  # the server is a container of the same pod that does not use AppSwitch
        server = FlowEnd(row["service"] or row["client"])
    elif row["service"]:
        server = FlowEnd(row["service"])
    else:
        server = _outsider(destination) if is_outbound else FlowEnd(unpack(vip_behind(destination)))
    client = FlowEnd(row["client"], outside=row["transport"] == "ingress")
    return ObservedFlow(client, server, row["port"], row["protocol"], row["verdict"])


def seen_in_connections(ends: list[Any], programs: list[Party], flows: list[Row]) -> Iterator[ObservedFlow]:
    """Yield the client, server and port of open connections, which may be older than every recorded flow.

    Each of `ends` is one side of a connection, as `ps --connections` lists it. The two sides are matched by address.
    """
    valid = list(_valid_ends(ends))
    names_by_end: dict[tuple[_Endpoint, _Endpoint, bool], set[str]] = {}
    for name, local, peer, is_server, _ in valid:
        names_by_end.setdefault((local, peer, is_server), set()).add(name)
    by_address: dict[bytes | None, set[str]] = {}
    for party in programs:
        by_address.setdefault(party.address, set()).add(party.label)
    addresses = {party.label: party.address for party in programs}
    egress_names = {_parse_address(row["destination"]): row["service"] for row in flows if row["transport"] == "egress"}
    for name, local, peer, is_server, transport in valid:
        peer_names = names_by_end.get((peer, local, not is_server), set())
        holders = by_address.get(vip_behind(peer.address), set())  # the programs that have the peer's virtual IP
        if is_server:  # only an outside client is added here: any other has its own end in the list
            is_inside = holders or is_link_local(peer.address) or is_loopback(peer.address)
            if not peer_names and (transport == "ingress" or (transport == "remote" and not is_inside)):
                yield ObservedFlow(_outsider(peer.address), FlowEnd(name), local.port, "tcp", ALLOWED)
            continue
        if is_loopback(peer.address):  # every virtual IP has its own loopback
            peer_names = peer_names & by_address.get(addresses.get(name), set()) - {name}
        elif not peer_names and len(holders) == 1:
            peer_names = holders
        elif not (peer_names or holders) and transport in ("egress", "remote"):  # "remote" here means through a gateway
            server = FlowEnd(service) if (service := egress_names.get(peer.address)) else _outsider(peer.address)
            yield ObservedFlow(FlowEnd(name), server, peer.port, "tcp", ALLOWED)
        for other in peer_names:
            yield ObservedFlow(FlowEnd(name), FlowEnd(other), peer.port, "tcp", ALLOWED)


def _outsider(address: bytes) -> FlowEnd:
    return FlowEnd(unpack(address), outside=True)


def _valid_ends(ends: list[Any]) -> Iterator[tuple[str, _Endpoint, _Endpoint, bool, str]]:
    """Yield (program, local, peer, is_server, transport) for each well-formed end. Other hosts may send anything."""
    for end in ends:
        match end:
            case {"name": str(), "local": str(local), "peer": str(peer), "side": side, "transport": str(transport)}:
                if (local_endpoint := _parse_endpoint(local)) and (peer_endpoint := _parse_endpoint(peer)):
                    yield app_tags.row_label(end), local_endpoint, peer_endpoint, side == "server", transport


def _parse_endpoint(text: str) -> _Endpoint | None:
    host, _, port = text.rpartition(":")
    address = _parse_address(host.strip("[]"))
    return _Endpoint(address, int(port)) if address and port.isdecimal() and len(port) <= 5 else None


def _parse_address(text: str) -> bytes | None:
    try:
        return pack(text)
    except ValueError:
        return None
