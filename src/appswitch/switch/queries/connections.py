"""The connections that programs have open."""

from __future__ import annotations

import os
from collections.abc import Callable

from appswitch.kernel import sockets as kernel_sockets
from appswitch.linux import other_namespace, sock_diag
from appswitch.model import app_tags
from appswitch.model.address import show
from appswitch.switch.queries.view import Row, View, ask_programs
from appswitch.table.ends import EGRESS, INGRESS, KINDS, OF_HOST, UNIX, End, read_ends


def connections(view: View) -> list[Row]:
    """Every open end of a connection in a program's hands."""
    ends = []
    for name in sorted(os.listdir(view.run_dir.state)):
        if name.startswith("ends-"):
            ends += list(read_ends(f"{view.run_dir.state}/{name}"))
    stored = kernel_sockets.connections(view.run_dir.table)
    if not (ends or stored):
        return []
    names = {entry.number: entry.identity.label for entry in view.entries}
    rows = live_connections(ends, names, lambda kind: _live(view, kind))
    rows += [_row(end, names[end.program], transport) for end, transport, _ in stored if end.program in names]
    return sorted(rows, key=lambda row: row["program"])


def live_connections(ends: list[End], names: dict[int, str], live: Callable[[int], set[int]]) -> list[Row]:
    """Rows of the ends whose sockets still exist; `live` gives the cookies of those of a kind."""
    cookies = {kind: live(kind) for kind in {end.kind for end in ends}}
    return [
        _row(end, names[end.program], KINDS[end.kind])
        for end in sorted(ends, key=lambda end: (end.program, end.local, end.peer))
        if not end.closed and end.program in names and end.cookie in cookies[end.kind]
    ]


def _row(end: End, label: str, transport: str) -> Row:
    name, part = app_tags.split(label)
    return {
        "program": end.program,
        "name": name,
        "part": part,
        "local": show(*end.local),
        "peer": show(*end.peer),
        "side": "server" if end.server else "client",
        "transport": transport,
    }


def _live(view: View, kind: int) -> set[int]:
    found: set[int] = set()
    for entry in view.entries:
        if entry.container and kind in (INGRESS, EGRESS):
            with other_namespace.of_socket(entry.fds["engine"][0]), sock_diag.open_socket() as netlink:
                found |= sock_diag.tcp_cookies(netlink)
    if kind == UNIX or kind in OF_HOST:
        with sock_diag.open_socket() as netlink:
            return sock_diag.unix_cookies(netlink) if kind == UNIX else found | sock_diag.tcp_cookies(netlink)
    ask_programs(view, view.entries, lambda netlink: found.update(sock_diag.tcp_cookies(netlink)))
    return found
