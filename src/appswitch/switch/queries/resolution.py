"""Answers `appswitch resolve`: predicts what a connect() would do and why, with the routing code of a real one.

That code decides to `Reach` an instance, `Deny` (by policy), `Refuse` (no listener), `Translate` a Kubernetes ClusterIP
to an endpoint, or go outside: directly, `ByGateway`, or `ByEngine` (over a container engine's network).
"""

import errno
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from random import Random
from typing import TypedDict

from appswitch.cluster.member_list import is_switch
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ResolveTarget
from appswitch.dns.resolv_conf import HostResolverAddresses
from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.address import LOOPBACK4, LOOPBACK6, pack, show, unpack
from appswitch.model.holds import Hold
from appswitch.model.identity import Identity, Refusal, check_name, check_tags, link_local, vip_behind
from appswitch.model.options import links
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import balance, cluster_ip, granting, host_loopback
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.model.routing.results import Audited, ByEngine, ByGateway, ByProxy, Decision, Deny, Direct, Reach, Refuse
from appswitch.model.routing.route import Caller
from appswitch.model.secure.reservation import NOWHERE, Reservation, refusal_reason
from appswitch.model.service import TCP, Service
from appswitch.model.telemetry.flow import ALL_DRAINING, ENDED, NO_LISTENER, NO_OWNER
from appswitch.model.unreachable_hosts import unreachable_hosts
from appswitch.peer.egress_gateways import EgressGateways
from appswitch.switch import short_names
from appswitch.switch.api import documents
from appswitch.switch.policy import users
from appswitch.switch.queries import outside_resolution
from appswitch.switch.queries.reservations import seconds_left
from appswitch.switch.queries.rows import ResolutionRow
from appswitch.switch.queries.view import Row, View, format_endpoint
from appswitch.switch.registry import ProgramEntry
from appswitch.table import instances, redirects
from appswitch.table.cluster.reserved_names import reserved
from appswitch.table.held_names import held
from appswitch.table.names import matches
from appswitch.table.outside.dns_servers import DnsInterception
from appswitch.table.routes import Routes
from appswitch.table.store import Table
from appswitch.trap import options
from appswitch.trap.addresses.machine_ports import MachinePorts
from appswitch.util.text.similar import similar_names

#: The reasons of refusals that `resolve` words differently from `flows`.
_REASONS = {
    NO_LISTENER: "nothing that it can reach listens there",
    ALL_DRAINING: "its instances are drained",
    NO_OWNER: "no program has this virtual IP",
}


class _Outcome(TypedDict, total=False):
    """The keys of a port's row that a decision sets."""

    decision: str
    rule: str
    line: int | None
    audit: bool
    error: str | None
    balance: str | None
    instances: list[Row]


def resolution(view: View, table: Table, live: list[Service], request: ResolveTarget) -> ResolutionRow:
    """Return the decision for each port of the target. `live` are the open local services. Raises if it is invalid."""
    wanted = None if request.as_ is None else short_names.full_name(table, request.as_)
    client, entry = _find_client(view.entries, wanted, request)
    try:
        name, vip, port, reservation = _parse_target(table, view.entries, request.target, client, entry)
    except SwitchError, Refusal:
        caller = _caller(client, entry)
        access = _access(table)
        alias, colon, digits = request.target.lower().partition(":")
        if entry is not None and alias in entry.options.outside_links:
            linked = entry.options.link[alias] + colon + digits
            target = outside_resolution.parse_target(linked, caller, access, is_linked=True)
        else:
            target = outside_resolution.parse_target(request.target, caller, access)
        if target is None:
            raise
        decisions = outside_resolution.decisions(_routes(view, table), caller, access, *target)
        rows: list[documents.ResolvedPort] = [
            {**_port_row(number), **_describe(view, decision, client, entry)} for number, decision in decisions
        ]
        return {
            "name": target[0],
            "reserved_for": None,
            "expires_in": None,
            "unreachable_hosts": _unreachable(table),
            "vip": None,
            "client": _client_row(client, entry),
            "ports": rows,
        }
    address = vip if name is None else instances.address_of(table, name, vip)
    if (instance := redirects.to_instance(table, address)) is not None:
        vip = instance.vip
    services = table.under(vip_and_destination(client, vip)[0])
    ports = [port] if port else sorted({row.port for row in services if row.proto == TCP})
    if name is None and table.names_of(vip_behind(vip)) is None:
        reservation = table.reservation_at(vip_behind(vip))
    if name is None and not ports and reservation is None:
        raise SwitchError(f"no service has the address {unpack(vip)}: add a port to see where a connection would go")
    cookies = {row.cookie for row in live}
    addresses = [LOOPBACK4, LOOPBACK6] if name == "localhost" else [address]

    def resolve_port(number: int) -> documents.ResolvedPort:
        """Return the most useful answer, because a client tries each address of a name."""
        answers = [_resolve_port(view, table, cookies, client, entry, address, number) for address in addresses]
        return min(answers, key=lambda row: (row["error"] is not None, row["rule"] == _REASONS[NO_LISTENER]))

    rows = list(map(resolve_port, ports))
    if reservation is not None and vip == NOWHERE:
        reason = ENDED if isinstance(reservation, Hold) else refusal_reason(reservation.host)
        refusal = _describe(view, Refuse(reason, errno.ENETUNREACH), client, entry)
        rows = [{**row, **refusal} for row in rows]
    return {
        "name": name or ", ".join(table.names_of(vip_behind(vip)) or ()) or _name_of(reservation),
        "reserved_for": reservation.host if isinstance(reservation, Reservation) else None,
        "expires_in": seconds_left(reservation) if isinstance(reservation, Hold) else None,
        "unreachable_hosts": _unreachable(table),
        "vip": unpack(vip),
        "client": _client_row(client, entry),
        "ports": rows,
    }


def _unreachable(table: Table) -> list[str]:
    return unreachable_hosts({"name": name, **record} for name, record in table.members().items() if is_switch(record))


def _name_of(reservation: Reservation | Hold | None) -> str | None:
    if isinstance(reservation, Hold):
        return reservation.claim.name
    return (reservation.name or None) if reservation else None


def _client_row(client: Identity, entry: ProgramEntry | None) -> Row:
    return {
        "program": entry.number if entry is not None else None,
        "name": client.name,
        "part": client.part,
        "vip": unpack(client.vip),
        "tags": [f"{key}={value}" for key, value in client.tags],
    }


def _port_row(port: int) -> documents.ResolvedPort:
    """Return a port's row without a decision."""
    return {
        "port": port,
        "decision": "",
        "rule": "",
        "error": None,
        "balance": None,
        "instances": [],
        "line": None,
        "audit": False,
    }


def _caller(client: Identity, entry: ProgramEntry | None) -> Caller:
    if entry is None:
        return Caller(client)
    restriction = granting.restriction(entry.options.egress_allow, entry.options.egress_audit)
    caller = Caller(client, entry.options.egress, entry.container, entry.number, restriction, entry.options.proxies)
    return caller._replace(is_sandboxed=entry.options.sandbox, links=entry.options.link)


def _routes(view: View, table: Table) -> Routes:
    return Routes(table, str(view.network), EgressGateways(table).all, view.outside_addresses)


def unknown_name_error(name: str, names: Iterable[str]) -> SwitchError:
    """Return the error for an unknown name, with a suggestion if one of `names` is similar."""
    similar = similar_names(name, sorted(set(names)))
    hint = "`appswitch services` and `appswitch ps` list the known names"
    if similar:
        hint = f"did you mean {similar[0]!r}?"
    return SwitchError(f"unknown name {name!r}: {hint}")


def known_names(table: Table, entries: Iterable[ProgramEntry]) -> set[str]:
    names = {entry.identity.name for entry in entries} | {row.name for row in table.all_services()}
    return {name for name in names if name}


def _parse_target(
    table: Table, entries: list[ProgramEntry], text: str, client: Identity, entry: ProgramEntry | None
) -> tuple[str | None, bytes, int, Reservation | Hold | None]:
    """Parse NAME[:PORT], ADDRESS[:PORT] or [ADDRESS]:PORT into (name, virtual IP, port or 0, reservation)."""
    with suppress(ValueError):
        return None, pack(text), 0, None
    host, colon, digits = text.rpartition(":")
    if not colon:
        host, digits = text, ""
    if colon and not (digits.isascii() and digits.isdecimal() and int(digits) <= 65535):
        raise SwitchError(f"resolve takes NAME or NAME:PORT with a port from 1 to 65535, not {text!r}")
    port = int(digits or 0)
    with suppress(ValueError):
        return None, pack(host.removeprefix("[").removesuffix("]")), port, None
    if host.lower().rstrip(".") == "localhost":
        return "localhost", LOOPBACK4, port, None
    name = check_name(host)
    if entry is not None and (linked := entry.options.link.get(name)) is not None:
        vip = table.vip_of(linked)
        name = links.target(name, linked, table.names_of(vip) or ()) if vip else linked
    candidates = matches(table, name, client, entry.container if entry else None)
    name = candidates[0].name if len(candidates) == 1 else short_names.full_name(table, name)
    if (vip := table.vip_of(name, client.uid)) is not None:
        return name, vip, port, None
    if table.vip_of(name) is not None:
        raise SwitchError(
            f"for user {client.uid}, {name} is an outside name, because the program with that name serves only its own "
            "user: an [[owner]] entry in the policy would open it to all"
        )
    container = entry.container if entry else None
    reservation = reserved(table, name, client, container) or held(table, name, client, container)
    if reservation is None:
        raise unknown_name_error(name, known_names(table, entries))
    return _name_of(reservation), reservation.address, port, reservation


def _find_client(
    entries: list[ProgramEntry], wanted: str | None, request: ResolveTarget
) -> tuple[Identity, ProgramEntry | None]:
    """Return the client to simulate: the local program `wanted`, or an anonymous one with the request's tags."""
    if wanted is None:
        return Identity(None, link_local(b"resolve"), check_tags(request.tags), request.uid, named=False), None
    for entry in sorted(entries, key=lambda entry: entry.identity.part is not None):  # applications' programs last
        if wanted in (entry.identity.name, entry.identity.label, unpack(entry.identity.vip), str(entry.number)):
            return entry.identity, entry
    names = [name for entry in entries if entry.identity.name for name in (entry.identity.name, entry.identity.label)]
    similar = similar_names(wanted, names)
    hint = f"did you mean {similar[0]!r}?" if similar else "use --tag, or ask about its name in a policy's [[test]]"
    raise SwitchError(f"no program {wanted!r} runs on this host: {hint}")


def _access(table: Table) -> Access:
    """Return a policy checker that looks up local users itself. The table knows only those that have run a program."""
    base = table.policy.access()

    def user_name(host: str, uid: int) -> str | None:
        return base.user_name(host, uid) if host else users.name_of(uid)

    return Access(base.policy, base.host, user_name)


def _resolve_port(
    view: View,
    table: Table,
    live: set[int],
    client: Identity,
    entry: ProgramEntry | None,
    destination: bytes,
    port: int,
) -> documents.ResolvedPort:
    """Return the row for one port. `live` has the cookies of the local listeners that are still open."""
    caller = _caller(client, entry)
    routes = _routes(view, table)
    access = _access(table)

    def is_live(row: Service) -> bool:
        """Skip a listener that its program has closed, as a worker does after its first attempt."""
        return row.remote or row.cookie in live

    def decide(address: bytes, at_port: int) -> Decision | cluster_ip.Translate:
        return routes.connect(caller, address, at_port, access=access, is_live=is_live)[0]

    result = _port_row(port)
    has_direct_dns = entry is not None and entry.options.direct_dns
    is_restricted = entry is not None and entry.options.restricts_egress
    interception = DnsInterception(table, str(view.network), HostResolverAddresses(view.upstreams), view.dns_forward)
    if port == DNS_PORT and interception.applies(
        client, caller.container, destination, direct_dns=has_direct_dns, is_restricted=is_restricted
    ):
        return result | {"decision": "switch", "rule": "DNS, which the switch answers"}
    decision = decide(destination, port)
    is_refused = isinstance(decision, Refuse) and caller.container is None
    machine_ports = MachinePorts(table, partial(view.sockets.is_listener, table.directory))
    if is_refused and (to := machine_ports.lookup(client, destination, port)):
        route = host_loopback.decide(caller, entry.options.host_port if entry else (), to, access)
        if route is not None:
            return {**result, **_describe_host_route(view, route.decision, to, client)}
    if not isinstance(decision, cluster_ip.Translate):
        return {**result, **_describe(view, decision, client, entry)}
    service = decision.service
    choice = next(cluster_ip.choices(decision, (destination, port), first=0, decide=decide))
    result = {**result, **_describe(view, choice.decision, client, entry)}
    if decision.by_kube_proxy and (choice.address, choice.port) == (destination, port):
        return result
    if not service.endpoints:
        return result | {"rule": f"{service.name} has no ready endpoint"}
    return result | {"rule": f"{service.name}, at its endpoint {show(choice.address, choice.port)}: {result['rule']}"}


def _describe(view: View, decision: Decision, client: Identity, entry: ProgramEntry | None) -> _Outcome:
    """Return the keys of a port's row that state the decision."""
    if isinstance(decision, Refuse):
        reason, separator, remedy = decision.reason.partition("; ")
        rule = _REASONS.get(reason, reason) + separator + remedy
        return {"decision": "refused", "rule": rule, "error": errno.errorcode[decision.error]}
    if isinstance(decision, Deny):
        rule = decision.rule
        if decision.outside and not rule.startswith(granting.NOT_LISTED):
            rule = f"{decision.name or decision.service}, and {rule}" + (" denies it" if decision.line else "")
        return {"decision": "denied", "rule": rule, "line": decision.line or None, "error": "EACCES"}
    if isinstance(decision, Reach):
        chosen = balance.order(decision.instances, turn=0, random=Random(0), client=client.vip) or decision.instances
        verdict = decision.verdicts[decision.instances.index(chosen[0])]
        unenforced = decision.unenforced if isinstance(decision, Audited) else None
        return {
            "decision": "allowed",
            "rule": f"{verdict.rule}; {unenforced.rule}" if unenforced else verdict.rule,
            "line": verdict.line or None,
            "audit": verdict.audit or unenforced is not None,
            "balance": balance.method(decision.instances),
            "instances": [_instance_row(view, row, entry) for row in chosen],
        }
    verdict = decision.verdict
    if isinstance(decision, ByEngine) and decision.service:
        rule = f"{decision.service}, if its engine's network lets it through ({verdict.rule})"
    else:
        route = "by an egress gateway" if isinstance(decision, ByGateway) else "straight to the network"
        if isinstance(decision, ByProxy) and not decision.is_exempt:
            route = "through the proxy"
        rule = f"not an AppSwitch address: {route}"
        if verdict.line:
            rule += f", as {verdict.rule} allows"
    if decision.names:
        rule += f", by the name {decision.names[0]}"
    if decision.unenforced:
        rule += f"; {decision.unenforced.rule}"
    is_audited = verdict.audit or decision.unenforced is not None
    return {"decision": "outside", "rule": rule, "line": verdict.line or None, "audit": is_audited}


def _describe_host_route(view: View, decision: Decision, to: host_loopback.MachinePort, client: Identity) -> _Outcome:
    """Like `_describe`, for a port of localhost at which the client's own virtual IP has no listener."""
    row = _describe(view, decision, client, None)
    if not isinstance(decision, Direct):
        return row
    rule = "this machine's own localhost, as a host port"
    if to.listener == host_loopback.NOBODY:
        return row | {"rule": f"{rule}, but nothing listens there", "error": "ECONNREFUSED"}
    return row | {"rule": rule + (f", as {decision.verdict.rule} allows" if decision.verdict.line else "")}


def _instance_row(view: View, row: Service, client: ProgramEntry | None) -> Row:
    """Return the row for one instance, with the transport that this client would use."""
    requested = client.options.transport if client is not None else options.AUTO
    local_transport = "unix" if options.unix_is_wanted(requested, row.transport) else "tcp"
    return {
        "instance": row.instance,
        "program": row.program,
        "host": row.host or view.host,
        "address": format_endpoint(*row.real),
        "transport": "remote" if row.remote else local_transport,
        "weight": row.weight,
    }
