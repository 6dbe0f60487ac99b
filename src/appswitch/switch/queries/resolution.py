"""`appswitch resolve`: what a connect() of somebody would come to, found by the very functions that a worker asks."""

from __future__ import annotations

import errno
import signal
from collections.abc import Iterable
from random import Random
from typing import Any

from appswitch.control.errors import SwitchError
from appswitch.control.requests import ResolveTarget
from appswitch.linux.signals import dispositions
from appswitch.model.address import pack, show, unpack
from appswitch.model.flow import ALL_DRAINING, NO_LISTENER, NO_OWNER
from appswitch.model.identity import Identity, Refusal, behind, check_name, check_tags, link_local
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import balance, cluster_ip
from appswitch.model.routing.decision import ByEngine, ByGateway, Decision, Deny, Reach, Refuse
from appswitch.model.routing.route import Caller
from appswitch.model.service import TCP, Service
from appswitch.peer.egress_gateways import EgressGateways
from appswitch.peer.handoff import Buffers
from appswitch.switch import short_names
from appswitch.switch.policy import users
from appswitch.switch.queries.view import View
from appswitch.switch.registry import Entry
from appswitch.table.names import matches
from appswitch.table.routes import Routes
from appswitch.table.store import Table
from appswitch.text.similar import similar_names
from appswitch.trap import options
from appswitch.trap.sigpipe import AUTO_TCP

Row = dict[str, Any]

_DNS = 53
#: The reasons of refusals that `resolve` words differently from `flows`.
_REASONS = {
    NO_LISTENER: "nothing that it can reach listens there",
    ALL_DRAINING: "its instances are drained",
    NO_OWNER: "no program has this virtual IP",
}


def resolution(view: View, table: Table, live: list[Service], request: ResolveTarget) -> Row:
    """The document; SwitchError when nobody has the name, or the request is not right. `live`: this host's rows."""
    wanted = None if request.as_ is None else short_names.full_name(table, request.as_)
    client, entry = _client(view.entries, wanted, request)
    name, vip, port = _target(table, view.entries, request.target, client, entry)
    ports = [port] if port else sorted({row.port for row in table.under(vip) if row.proto == TCP})
    if name is None and not ports:
        raise SwitchError(f"no service has the address {unpack(vip)}: add a port to see where a connection would go")
    cookies = {row.cookie for row in live}
    return {
        "name": name or ", ".join(table.names_of(behind(vip)) or ()) or None,
        "vip": unpack(vip),
        "client": {
            "program": entry.number if entry is not None else None,
            "name": client.name,
            "part": client.part,
            "vip": unpack(client.vip),
            "tags": [f"{key}={value}" for key, value in client.tags],
        },
        "ports": [_at(view, table, cookies, client, entry, vip, port) for port in ports],
    }


def unknown(what: str, names: Iterable[str]) -> SwitchError:
    """Nobody has that name; perhaps another was meant."""
    near = similar_names(what, sorted(set(names)))
    meant = f"did you mean {near[0]!r}?" if near else "`appswitch services` and `appswitch ps` list the known names"
    return SwitchError(f"unknown name {what!r}: {meant}")


def known_names(table: Table, entries: Iterable[Entry]) -> set[str]:
    """Of all programs and services."""
    names = {entry.identity.name for entry in entries} | {row.name for row in table.all_services()}
    return {name for name in names if name}


def _target(
    table: Table, entries: list[Entry], text: str, client: Identity, entry: Entry | None
) -> tuple[str | None, bytes, int]:
    """(name, virtual IP, port or 0) of NAME[:PORT], ADDRESS[:PORT] or [ADDRESS]:PORT."""
    try:
        return None, pack(text), 0
    except ValueError:
        pass
    host, colon, digits = text.rpartition(":")
    if not colon:
        host, digits = text, ""
    if (colon and not digits) or (digits and not (digits.isascii() and digits.isdecimal() and int(digits) <= 65535)):
        raise SwitchError(f"resolve takes NAME or NAME:PORT with a port from 1 to 65535, not {text!r}")
    port = int(digits or 0)
    try:
        return None, pack(host.removeprefix("[").removesuffix("]")), port
    except ValueError:
        pass
    try:
        name = check_name(host)
    except Refusal as refusal:
        raise SwitchError(str(refusal)) from None
    name = entry.options.linked(name) if entry else name
    found = matches(table, name, client, entry.container if entry else None)
    name = found[0].name if len(found) == 1 else short_names.full_name(table, name)
    vip = table.vip_of(name)
    if vip is None:
        raise unknown(name, known_names(table, entries))
    return name, vip, port


def _client(entries: list[Entry], wanted: str | None, request: ResolveTarget) -> tuple[Identity, Entry | None]:
    """Who asks: a program that runs here, or a nobody with some tags."""
    if wanted is None:
        try:
            return Identity(None, link_local(b"resolve"), check_tags(request.tags), request.uid, named=False), None
        except Refusal as refusal:
            raise SwitchError(str(refusal)) from None
    for entry in sorted(entries, key=lambda entry: entry.identity.part is not None):
        if wanted in (entry.identity.name, entry.identity.label, unpack(entry.identity.vip), str(entry.number)):
            return entry.identity, entry
    names = [name for entry in entries if entry.identity.name for name in (entry.identity.name, entry.identity.label)]
    near = similar_names(wanted, names)
    raise SwitchError(
        f"no program {wanted!r} runs on this host: "
        + (f"did you mean {near[0]!r}?" if near else "give its tags with --tag instead")
    )


def _access(table: Table) -> Access:
    """The table knows the names of those users only who have run a program."""
    known = table.policy.access()
    return Access(
        known.policy,
        known.host,
        lambda host, uid: known.user_name(host, uid) if host else users.name_of(uid),
        known.capabilities,
    )


def _at(
    view: View, table: Table, live: set[int], client: Identity, entry: Entry | None, destination: bytes, port: int
) -> Row:
    caller = Caller(client, entry.options.egress, entry.container) if entry else Caller(client)
    routes, access = Routes(table, str(view.network), EgressGateways(table).all), _access(table)

    def is_live(row: Service) -> bool:
        """What a worker learns at its first try: a listener that its program has closed is passed over."""
        return row.remote or row.cookie in live

    def decide(address: bytes, at_port: int) -> Decision | cluster_ip.Translate:
        return routes.connect(caller, address, at_port, access=access, is_live=is_live)[0]

    found: Row = {"port": port, "decision": "", "rule": "", "error": None, "balance": None, "instances": []}
    found |= {"line": None, "audit": False}
    if port == _DNS:
        return found | {"decision": "switch", "rule": "DNS, which the switch answers"}
    decision = decide(destination, port)
    if not isinstance(decision, cluster_ip.Translate):
        return found | _describe(view, decision, client, entry)
    service = decision.service
    choice = next(cluster_ip.choices(service, (destination, port), 0, decide))
    found |= _describe(view, choice.decision, client, entry)
    if not service.endpoints:
        return found | {"rule": f"{service.name} has no ready endpoint"}
    return found | {"rule": f"{service.name}, at its endpoint {show(choice.address, choice.port)}: {found['rule']}"}


def _describe(view: View, decision: Decision, client: Identity, entry: Entry | None) -> Row:
    """Return the keys of a port's row that state the decision."""
    if isinstance(decision, Refuse):
        rule = _REASONS.get(decision.reason, decision.reason)
        return {"decision": "refused", "rule": rule, "error": errno.errorcode[decision.error]}
    if isinstance(decision, Deny):
        rule = decision.rule
        if decision.outside:
            rule = f"{decision.service}, and {rule}" + " denies it" * bool(decision.line)
        return {"decision": "denied", "rule": rule, "line": decision.line or None, "error": "EACCES"}
    if isinstance(decision, Reach):
        chosen = balance.order(decision.instances, 0, Random(0), client=client.vip) or decision.instances
        verdict = decision.verdicts[decision.instances.index(chosen[0])]
        return {
            "decision": "allowed",
            "rule": verdict.rule,
            "line": verdict.line or None,
            "audit": verdict.audit,
            "balance": balance.method(decision.instances),
            "instances": [_instance(view, row, entry) for row in chosen],
        }
    verdict = decision.verdict
    if isinstance(decision, ByEngine) and decision.service:
        rule = f"{decision.service}, if its engine's network lets it through ({verdict.rule})"
    else:
        way = "by an egress gateway" if isinstance(decision, ByGateway) else "straight to the network"
        rule = f"not an AppSwitch address: {way}" + f", as {verdict.rule} allows" * bool(verdict.line)
    return {"decision": "outside", "rule": rule, "line": verdict.line or None, "audit": verdict.audit}


def _is_killed_by_sigpipe(client: Entry | None) -> bool:
    """Its first process: such a one gets no Unix pair, unless it asks for that (trap/sigpipe.py)."""
    try:
        return client is not None and dispositions(client.pid).are_default(signal.SIGPIPE)
    except OSError:
        return False  # it has just ended


def _instance(view: View, row: Service, client: Entry | None) -> Row:
    asked = client.options.transport if client is not None else options.AUTO
    if row.remote:
        transport = "remote"
    else:
        good = Buffers.probe().enough and row.transport != AUTO_TCP and not _is_killed_by_sigpipe(client)
        transport = "unix" if options.unix_is_wanted(asked, row.transport, good) else "tcp"
    return {
        "instance": row.instance,
        "program": row.program,
        "host": row.host or (view.cluster["name"] if view.cluster else None),
        "address": f"[{row.real[0]}]:{row.real[1]}" if ":" in row.real[0] else f"{row.real[0]}:{row.real[1]}",
        "transport": transport,
        "weight": row.weight,
    }
