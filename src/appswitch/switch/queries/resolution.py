"""`appswitch resolve`: what a connect() of somebody would come to, found by the very functions that a worker asks."""

from __future__ import annotations

import signal
from collections.abc import Iterable
from random import Random
from typing import Any

from appswitch.control.errors import SwitchError
from appswitch.control.requests import ResolveTarget
from appswitch.linux.routes import is_routed
from appswitch.linux.signals import dispositions
from appswitch.model.address import pack, show, unpack
from appswitch.model.containers.sandbox import Routed, way_out
from appswitch.model.identity import Identity, Refusal, behind, check_name, check_tags, link_local
from appswitch.model.policy.party import outsider
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import balance, cluster_ip
from appswitch.model.routing.egress import Nobody, Virtual, leave
from appswitch.model.routing.resolve import Decision, Deny, Reach, Refuse, where
from appswitch.model.service import TCP, Service
from appswitch.peer.handoff import Buffers
from appswitch.switch import short_names
from appswitch.switch.policy import users
from appswitch.switch.queries.view import View
from appswitch.switch.registry import Entry
from appswitch.table import routes
from appswitch.table.names import matches
from appswitch.table.store import Table
from appswitch.text.similar import similar_names
from appswitch.trap import options
from appswitch.trap.sigpipe import AUTO_TCP

Row = dict[str, Any]

_DNS = 53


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
    vip, _ = where(client, destination)
    rows, _ = table.lookup(vip, port, client=client)
    access, container = _access(table), entry.container if entry else None

    def is_live(row: Service) -> bool:
        """What a worker learns at its first try: a listener that its program has closed is passed over."""
        return row.remote or row.cookie in live

    def decide(address: bytes, at_port: int) -> Decision:
        return routes.decide(table, client, container, address, at_port, access=access, is_live=is_live)[0]

    decision, rows = decide(destination, port), list(filter(is_live, rows))
    found: Row = {"port": port, "decision": "", "rule": "", "error": None, "balance": None, "instances": []}
    found |= {"line": None, "audit": False}
    if port == _DNS:
        return found | {"decision": "switch", "rule": "DNS, which the switch answers"}
    if isinstance(decision, cluster_ip.ClusterIp):
        if not decision.endpoints:
            rule = f"{decision.name} has no ready endpoint"
            return found | {"decision": "refused", "rule": rule, "error": "ECONNREFUSED"}
        name, (destination, at_port, decision) = decision.name, next(cluster_ip.choices(decision, 0, decide))
        if not isinstance(decision, cluster_ip.ClusterIp):  # an endpoint that is a ClusterIP is not followed
            found = _at(view, table, live, client, entry, destination, at_port)
            return found | {
                "port": port,
                "rule": f"{name}, at its endpoint {show(destination, at_port)}: {found['rule']}",
            }
    if isinstance(decision, Reach):
        chosen = balance.order(decision.instances, 0, Random(0), client=client.vip) or decision.instances
        verdict = decision.verdicts[decision.instances.index(chosen[0])]
        return found | {
            "decision": "allowed",
            "rule": verdict.rule,
            "line": verdict.line or None,
            "audit": verdict.audit,
            "balance": balance.method(decision.instances),
            "instances": [_instance(view, row, entry) for row in chosen],
        }
    if isinstance(decision, Deny):
        return found | {"decision": "denied", "rule": decision.rule, "line": decision.line or None, "error": "EACCES"}
    if isinstance(decision, Refuse):
        why = (
            "its instances are drained"
            if rows and not balance.usable(rows)
            else ("nothing that it can reach listens there")
        )
        return found | {"decision": "refused", "rule": why, "error": "ECONNREFUSED"}
    if isinstance(decision, Routed) and container is not None:
        rule = f"{decision.service}, if its engine's network lets it through ({decision.verdict.rule})"
        return found | {"decision": "outside", "rule": rule, "line": decision.verdict.line or None}
    denied = entry is not None and entry.options.egress == options.DENY
    verdict = access.verdict(access.party(client), outsider(destination), port, TCP)
    virtual, way = Virtual(str(view.network), is_routed), entry.options.egress if entry else options.ALLOW
    engine = way_out(container, table.sandboxes.of(container), vip, egress=way, virtual=vip in virtual)
    outcome = leave(vip, virtual, denied=denied, verdict=verdict, engine=engine)
    if isinstance(outcome, Deny):
        rule = f"{outcome.service}, and {outcome.rule}" + " denies it" * bool(outcome.line)
        return found | {"decision": "denied", "rule": rule, "line": outcome.line or None, "error": "EACCES"}
    if isinstance(outcome, Nobody):
        return found | {"decision": "refused", "rule": "no program has this virtual IP", "error": "EHOSTUNREACH"}
    by_gateway = way == options.GATEWAY and not engine
    rule = f"not an AppSwitch address: {'by an egress gateway' if by_gateway else 'straight to the network'}"
    rule += f", as {verdict.rule} allows" if verdict.line else ""
    return found | {"decision": "outside", "rule": rule, "line": verdict.line or None, "audit": verdict.audit}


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
