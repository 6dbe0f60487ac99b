"""Reports a running application to `appswitch app`: its local programs, and the services and hosts with its names.

An application is a set of programs that one file describes. Each has the tag `app.file`, which identifies that file.
"""

import socket
from collections.abc import Iterable, Mapping
from contextlib import closing, suppress

from appswitch.control.requests import CheckNamespace, ForgetPorts, GetApp
from appswitch.control.validation import malformed
from appswitch.linux.isolation import namespace
from appswitch.linux.sockets import sock_diag
from appswitch.linux.sockets.sockopt import FIRST_EPHEMERAL_PORT
from appswitch.model.apps import app_tags, singletons
from appswitch.model.apps.focus import FocusState
from appswitch.model.apps.url_names import UrlNames
from appswitch.model.identity import Identity
from appswitch.model.marks import CHECK
from appswitch.model.options.exposure import unserved_port_warning
from appswitch.model.service import PROTOCOLS, TCP, UDP, Service
from appswitch.switch import published_ports
from appswitch.switch.policy import owners
from appswitch.switch.queries.view import Row, View
from appswitch.switch.registry import ProgramEntry
from appswitch.table.own_ports import BOUND
from appswitch.table.store import Table

_MAX_NAMES, _MAX_NAMES_OF_SMALL = 2000, 16
#: The number of words that describe a command of `app run`.
_SHOWN_WORDS = 8


def is_small(request: GetApp) -> bool:
    """Return whether a request is about one ordinary copy, as those of its runner and of its commands are."""
    return len(request.names) <= _MAX_NAMES_OF_SMALL


def application(view: View, table: Table, request: GetApp) -> Row:
    """Describe local programs with a requested name or the tag `app.file=FILE`, and those names' services and hosts."""
    if len(request.names) > _MAX_NAMES or not all(map(str.isascii, request.names)):
        raise malformed(f"`names` must be at most {_MAX_NAMES} ASCII strings")
    vips = {name: vip for name in request.names if (vip := table.vip_of(name)) is not None}
    rows = [row for vip in set(vips.values()) for row in table.under(vip)]
    with sock_diag.open_socket() as netlink:
        listening = sock_diag.unix_listeners(netlink) if rows else {}
    focus = FocusState.from_document(table.focus())
    names = focus.url_names()
    parts = singletons.running_parts(table.records.of_kind(singletons.PART_RECORD))
    identities = {entry.number: entry.identity for entry in view.entries}
    return {
        "cluster": view.cluster is not None,
        "host": view.host,
        "parts": [(part.label, part.host) for part in parts if app_tags.split(part.label)[0] in vips],
        "programs": [
            _program_row(table, entry, focus, names, is_own=entry.copy == (view.caller_uid, request.file))
            | {"port_warnings": [*_port_warnings(entry, focus, view.entries, rows), *_url_warnings(entry, names)]}
            for entry in view.entries
            if entry.identity.name in vips or (app_tags.FILE, request.file) in entry.identity.tags
            if entry.claimant == entry.identity.uid  # root's forwarder does not occupy a member's name
        ],
        "services": [
            {
                "name": row.name,
                "label": app_tags.label(row.name, row.tags),
                "host": row.host,
                "program": row.program,
                "port": row.port,
                "protocol": PROTOCOLS[row.proto],
                "state": row.state,
                "loopback": row.own_only,
                "is_named_port": _is_named_port(table, row, identities),
            }
            for row in rows
            if row.remote or row.proto == UDP or listening.get(row.cookie)  # skip closed local listeners
        ],
        "hosts": {
            name: sorted({claim.host for claim in table.claims(vip) if claim.name == name})
            for name, vip in vips.items()
        },
        "stopped": list(view.stopped),
        "focus": _focus_row(focus, view.caller_uid, request.file),
    }


def _is_named_port(table: Table, row: Service, identities: Mapping[int, Identity]) -> bool:
    """Return whether a local program has asked for a port of the ephemeral range by its number."""
    if row.remote or row.proto != TCP or row.port < FIRST_EPHEMERAL_PORT or row.program not in identities:
        return False
    use = table.own_ports.get(identities[row.program], row.port)
    return use is not None and use.kind == BOUND


def forget_ports(view: View, request: ForgetPorts) -> None:
    """Let ports that the caller's application has bound lead to the machine's localhost again (`--host-port`)."""
    with closing(Table(view.run_dir.table)) as table:
        table.own_ports.forget(request.file, view.caller_uid, set(request.parts), set(request.ports))


def is_unconfined(view: View, request: CheckNamespace) -> bool:
    """Return whether a network namespace is the switch's own, or that of a program without allow list and sandbox."""
    with socket.socket(socket.AF_UNIX) as own:
        if namespace.cookie(own.fileno()) == request.cookie:
            return True
    programs = [entry.options for entry in view.entries if namespace.cookie(entry.diags.queries) == request.cookie]
    return bool(programs) and not any(options.enforces_allow_list or options.sandbox for options in programs)


def _focus_row(focus: FocusState, uid: int, file: str) -> Row:
    """Describe whether the caller's application is focused, and which ports of the host it could not get."""
    copy = focus.find((uid, file))
    return {"focused": bool(copy and focus.is_focused(copy)), "taken": sorted(copy.taken.items()) if copy else []}


def _localhost_ports(entry: ProgramEntry, focus: FocusState) -> list[int]:
    """Return the ports of the host that lead to a program without a URL's name."""
    if (key := entry.copy) is None:
        return []
    return sorted({place.host_port for place in entry.places if not place.by_host or not focus.rival(key, [place])})


def _port_warnings(
    entry: ProgramEntry, focus: FocusState, entries: Iterable[ProgramEntry], rows: Iterable[Service]
) -> list[str]:
    """Explain each port of the host that the program lacks, or exposes although it listens only on loopback."""
    warnings = published_ports.missing_port_warnings(entry, focus, entries)
    own_rows = [row for row in rows if not row.remote and row.program == entry.number and row.proto == TCP]
    for item in entry.options.expose:
        is_on_loopback = any(row.port == item.port and row.own_only for row in own_rows)
        if is_on_loopback and (problem := unserved_port_warning([item], own_rows)):
            warnings.append(f"{problem}; have it listen on 0.0.0.0, or use `open` for this machine's browser")
    return warnings


def _url_warnings(entry: ProgramEntry, names: UrlNames) -> list[str]:
    """Return a warning if an earlier name has the same URL as a program with an opened port."""
    warning = names.collision(entry.identity.name or "") if entry.options.open else None
    return [warning] if warning else []


def _program_row(table: Table, entry: ProgramEntry, focus: FocusState, names: UrlNames, *, is_own: bool) -> Row:
    identity, tags, network_namespace = entry.identity, dict(entry.identity.tags), 0
    with suppress(OSError):
        network_namespace = namespace.of_socket(entry.diags.queries)
    health = table.marks.of(entry.number).get(CHECK)
    denial = owners.refusal(table, entry)
    return {
        "number": entry.number,
        "pid": entry.pid,
        "namespace": network_namespace,
        "uid": identity.uid,
        "name": identity.name,
        "label": app_tags.label(identity.name, identity.tags),
        "file": tags.get(app_tags.FILE),
        "managed": app_tags.MANAGED in tags,
        "is_private": app_tags.PRIVATE in tags,
        "command": entry.argv[:_SHOWN_WORDS] if is_own and app_tags.MANAGED not in tags else (),
        "health": health and health.state,
        "health_reason": health and health.detail,
        "denial": denial and denial.rule,
        "link_host": identity.name and names.host_of(identity.name),
        "localhost": _localhost_ports(entry, focus),
        "published": [str(place) for place in entry.places if not place.by_host],
        "opens": [opening.host_port for opening in entry.options.open],
    }
