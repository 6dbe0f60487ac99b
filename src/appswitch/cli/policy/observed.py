"""What `policy suggest` learns from the switches: flows, open connections, and the gaps in them."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from typing import Any

from appswitch.control.requests import (
    AskHosts,
    ControlRequest,
    GetStatus,
    ListFlows,
    ListMembers,
    ListPrograms,
    ManagePolicy,
)
from appswitch.model import app_tags
from appswitch.model.address import is_any, is_link_local, is_loopback, pack, unpack
from appswitch.model.flow import ALLOWED, DEFAULT_LIMIT, DENIED, FAILED, MAX_LIMIT, PASSED, REFUSED
from appswitch.model.identity import vip_behind
from appswitch.model.policy.document.suggest import FlowEnd, ObservedFlow
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import Access
from appswitch.model.service import program_of
from appswitch.switch import member_list
from appswitch.switch.policy.inventory import parties

Row = dict[str, Any]
Ask = Callable[[ControlRequest], Any]
_MAX_QUERIES = 200


def observe(ask: Ask, seconds: float) -> tuple[set[ObservedFlow], list[Party], list[str]]:
    """Return the flows of all hosts, the programs that run now, and a warning for each gap."""
    uptime, now = ask(GetStatus())["uptime_s"], time.time()
    inventory = ask(ManagePolicy(action="inventory"))
    programs = [Party.from_document(each) for each in (*inventory["programs"], *inventory["numbers"].values())]
    targets = sorted({f"{Party.from_document(party).label}:{port}" for party, port, *_ in inventory["services"]})
    request = ListFlows(all_hosts=True, seconds=seconds, limit=MAX_LIMIT)
    rows, gaps = passed_flows(ask, request, sorted({party.label for party in programs}), targets)
    others = ask(request | ListFlows(verdicts=[DENIED, REFUSED, FAILED]))["flows"]
    gaps += late_hosts(uptime, ask(ListMembers()), rows + others, now - seconds, now)

    connections = ListPrograms(connections=True)
    remote = ask(AskHosts(request=connections.message()))
    gaps += [f"the open connections of host {host} are omitted: {why}" for host, why in remote["problems"].items()]
    ends = [end for part in (ask(connections), *remote["answers"].values()) if isinstance(part, list) for end in part]
    # The inventory merges programs that differ only in their link-local addresses.
    programs += _unnamed(ask(AskHosts(request=ListPrograms().message()))["answers"])
    seen = {flow for row in rows + others if (flow := of_flow(row))}
    return seen | set(of_connections(ends, programs, rows)), programs, list(dict.fromkeys(gaps))


def _unnamed(answers: Row) -> list[Party]:
    return [party for host, rows in answers.items() for party in parties(Access(), host, rows) if not party.name]


def passed_flows(
    ask: Ask, request: ListFlows, clients: Sequence[str], targets: Sequence[str]
) -> tuple[list[Row], list[str]]:
    """An answer has only the newest flows. If it is full, ask for each client and target, so that none hides others."""
    request = request | ListFlows(verdicts=list(PASSED))
    found, limit = ask(request), request.limit or DEFAULT_LIMIT
    rows, gaps = _distinct(found["flows"]), list(found["warnings"])
    if len(found["flows"]) < limit:
        return rows, gaps
    complete = time.time() - _moment(found["flows"][0]["time"])
    gaps.append(
        f"there are more flows than the {limit:,} of one answer: the last {complete:,.0f} s are complete, "
        "and older flows were searched by the programs that run now"
    )
    names = sorted({*clients, *(row["client"] for row in rows if row["transport"] != "ingress")})
    filters = [ListFlows(client=name) for name in names] + [ListFlows(service=target) for target in targets]
    for number, narrow in enumerate(filters):  # it grows
        if number == _MAX_QUERIES:
            gaps.append(f"the search for older flows stopped after {_MAX_QUERIES} queries: use a shorter --since")
            break
        more = ask(request | narrow)["flows"]
        rows += _distinct(more)
        if len(more) >= limit and narrow.service is None:
            filters += [narrow | ListFlows(service=target) for target in targets]
    return rows, gaps


def _distinct(rows: list[Row]) -> list[Row]:
    """Keep the oldest of equal flows."""
    return list({tuple((row | {"time": 0, "setup_us": 0}).values()): row for row in reversed(rows)}.values())


def late_hosts(uptime: float, members: list[Row], flows: list[Row], start: float, now: float) -> Iterator[str]:
    """Flows outlive an upgrade, so the oldest one may show that a host has recorded for longer than it is up."""
    for host in members or [{"name": None, "own": True, "state": "alive"}]:
        if not member_list.is_switch(host):
            continue
        since = now - uptime if host["own"] else _moment(host["since"])
        who = f"host {host['name']}" if host["name"] else "this host"
        if host["state"] == "left":
            if since > start or host.get("standby"):
                yield f"{who} is down or has left, so its flows are missing"
        elif host["state"] == "alive":
            since = min([since, *(_moment(row["time"]) for row in flows if row["client_host"] == host["name"])])
            if since > start:
                yield (
                    f"{who} has been up for only {max(0, now - since):,.0f} s of the last {now - start:,.0f} s, "
                    "so flows may be missing: exercise your programs first, or use a shorter --since"
                )


def _moment(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


def of_flow(row: Row) -> ObservedFlow | None:
    """Return None for a flow that needs no rule."""
    destination = _address(row["destination"])
    if not row["port"] or destination is None:
        return None
    same_host = row["host"] == row["client_host"]
    if row["instance"] is not None and same_host and program_of(row["instance"]) == row["program"]:
        return None  # a program always reaches itself
    leaves = row["transport"] in ("egress", "gateway")
    if is_loopback(destination) or is_any(destination):
        if leaves:
            return None  # to a container of the same pod that runs natively
        server = FlowEnd(row["service"] or row["client"])
    elif row["service"]:
        server = FlowEnd(row["service"])
    else:
        server = FlowEnd(unpack(destination), True) if leaves else FlowEnd(unpack(vip_behind(destination)))
    client = FlowEnd(row["client"], row["transport"] == "ingress")
    return ObservedFlow(client, server, row["port"], row["protocol"], row["verdict"])


def of_connections(ends: list[Any], programs: list[Party], flows: list[Row]) -> Iterator[ObservedFlow]:
    """Open connections may be older than every flow that is still recorded."""
    valid = list(_valid_ends(ends))
    owners: dict[tuple[bytes, int, bytes, int, bool], set[str]] = {}
    for name, local, peer, is_server, _ in valid:
        owners.setdefault((*local, *peer, is_server), set()).add(name)
    by_address: dict[bytes | None, set[str]] = {}
    for party in programs:
        by_address.setdefault(party.address, set()).add(party.label)
    addresses = {party.label: party.address for party in programs}
    routed = {_address(row["destination"]): row["service"] for row in flows if row["transport"] == "egress"}
    for name, local, peer, is_server, transport in valid:
        others = owners.get((*peer, *local, not is_server), set())
        if is_server:
            unknown = not (
                others or vip_behind(peer[0]) in by_address or is_link_local(peer[0]) or is_loopback(peer[0])
            )
            if (transport == "ingress" and not others) or (transport == "remote" and unknown):
                yield ObservedFlow(FlowEnd(unpack(peer[0]), True), FlowEnd(name), local[1], "tcp", ALLOWED)
            continue
        holders = by_address.get(vip_behind(peer[0]), set())
        if is_loopback(peer[0]):  # every virtual IP has its own loopback
            others = others & by_address.get(addresses.get(name), set()) - {name}
        elif not others and len(holders) == 1:
            others = holders
        elif not (others or holders) and transport in ("egress", "remote"):  # remote: through a gateway
            server = FlowEnd(routed[peer[0]]) if routed.get(peer[0]) else FlowEnd(unpack(peer[0]), True)
            yield ObservedFlow(FlowEnd(name), server, peer[1], "tcp", ALLOWED)
        for other in others:
            yield ObservedFlow(FlowEnd(name), FlowEnd(other), peer[1], "tcp", ALLOWED)


def _valid_ends(ends: list[Any]) -> Iterator[tuple[str, tuple[bytes, int], tuple[bytes, int], bool, str]]:
    """Another host's answer may be of any form."""
    for end in ends:
        match end:
            case {"name": str(), "local": str(local), "peer": str(peer), "side": side, "transport": str(transport)}:
                if (ours := _endpoint(local)) and (theirs := _endpoint(peer)):
                    yield app_tags.row_label(end), ours, theirs, side == "server", transport


def _endpoint(text: str) -> tuple[bytes, int] | None:
    host, _, port = text.rpartition(":")
    address = _address(host.strip("[]"))
    return (address, int(port)) if address and port.isdecimal() and len(port) <= 5 else None


def _address(text: str) -> bytes | None:
    try:
        return pack(text)
    except ValueError:
        return None
