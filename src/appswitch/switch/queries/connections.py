"""Lists the open connections of this host's programs, for `ps --connections`, `inspect` and `top`.

Each row is an *end*: one side of a connection, as its program sees it. Ends are recorded in the `ends-*` files or, if
BPF handles the program's calls, in BPF maps. The files may be stale, so sock_diag(7) tells which sockets still exist.
"""

from __future__ import annotations

import os
from collections.abc import Callable

from appswitch.kernel import sockets as kernel_sockets
from appswitch.linux import other_namespace, sock_diag
from appswitch.model import app_tags
from appswitch.model.address import show
from appswitch.switch.queries.view import Row, View, for_each_diag_socket
from appswitch.table.ends import EGRESS, HOST_NETWORK_KINDS, INGRESS, KINDS, UNIX, End, read_ends


def connections(view: View) -> list[Row]:
    """Return a row for each open end, ordered by program."""
    ends = []
    for name in sorted(os.listdir(view.run_dir.state)):
        if name.startswith("ends-"):
            ends += list(read_ends(f"{view.run_dir.state}/{name}"))
    kernel_ends = kernel_sockets.connections(view.run_dir.table)
    if not (ends or kernel_ends):
        return []
    labels = {entry.number: entry.identity.label for entry in view.entries}
    rows = live_connections(ends, labels, lambda kind: _live_cookies(view, kind))
    rows += [_row(end, labels[end.program], transport) for end, transport, _ in kernel_ends if end.program in labels]
    return sorted(rows, key=lambda row: row["program"])


def live_connections(ends: list[End], labels: dict[int, str], live_cookies: Callable[[int], set[int]]) -> list[Row]:
    """Return rows for the ends whose sockets still exist. `live_cookies` returns the existing sockets of a kind."""
    cookies = {kind: live_cookies(kind) for kind in {end.kind for end in ends}}
    return [
        _row(end, labels[end.program], KINDS[end.kind])
        for end in sorted(ends, key=lambda end: (end.program, end.local, end.peer))
        if not end.closed and end.program in labels and end.cookie in cookies[end.kind]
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


def _live_cookies(view: View, kind: int) -> set[int]:
    """Return the cookies (SO_COOKIE) of the existing sockets that may belong to an end of this kind."""
    cookies: set[int] = set()
    for entry in view.entries:
        if entry.container and kind in (INGRESS, EGRESS):  # look in the container engine's network namespace too
            with other_namespace.of_socket(entry.fds["engine"][0]), sock_diag.open_socket() as netlink:
                cookies |= sock_diag.tcp_cookies(netlink)
    if kind == UNIX or kind in HOST_NETWORK_KINDS:
        with sock_diag.open_socket() as netlink:
            return sock_diag.unix_cookies(netlink) if kind == UNIX else cookies | sock_diag.tcp_cookies(netlink)
    for_each_diag_socket(view, view.entries, lambda netlink: cookies.update(sock_diag.tcp_cookies(netlink)))
    return cookies
