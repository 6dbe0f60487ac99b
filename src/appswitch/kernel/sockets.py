"""The TCP sockets of programs that use the kernel generator. No worker knows them: their state lives in the kernel."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import NamedTuple

from appswitch.kernel import layout
from appswitch.kernel.layout import SocketState
from appswitch.linux import sock_diag
from appswitch.linux.bpf import maps
from appswitch.model import flow
from appswitch.table import compiled, ends
from appswitch.table.ends import End

#: Each path as the kind of end that is judged alike, and as its name in listings.
_PATHS = {
    layout.LOCAL: (ends.TCP, flow.KERNEL),
    layout.REMOTE: (ends.REMOTE, flow.KERNEL),
    layout.FALLBACK: (ends.REMOTE, flow.FALLBACK),
    layout.EGRESS: (ends.EGRESS, "egress"),
    layout.INGRESS: (ends.INGRESS, "ingress"),
}


class Connection(NamedTuple):
    """`has_queued_data`: it waits in a listener's queue, and its client has sent something."""

    end: End
    transport: str
    has_queued_data: bool


def connections(table_directory: str) -> list[Connection]:
    """Those that are open, or wait in a listener's queue. Raises OSError."""
    found = []
    for sock, state in _sockets(table_directory):
        server = state.role == layout.SERVER
        if state.program and state.path in _PATHS and (sock.inode or (server and sock.is_unfinished)):
            (kind, transport), addresses = _PATHS[state.path], (state[:2], state[2:4])
            end = End(sock.cookie, state.program, kind, sock.family, server, *addresses)
            found.append(Connection(end, transport, not sock.inode and sock.has_unread_data))
    return found


def listener_inodes(table_directory: str) -> dict[tuple[int, bytes, int], list[int]]:
    """By program, address and port. Raises OSError."""
    found: dict[tuple[int, bytes, int], list[int]] = {}
    for sock, state in _sockets(table_directory):
        if state.role == layout.LISTENER:
            found.setdefault((state.program, state.local, state.local_port), []).append(sock.inode)
    return found


def _sockets(table_directory: str) -> Iterator[tuple[sock_diag.Stored, SocketState]]:
    if (progress := compiled.read(table_directory)) is None:
        return
    try:
        storage = maps.open_map(progress.ends)
    except FileNotFoundError:  # the last such program has just exited
        return
    try:
        with sock_diag.open_socket() as netlink:
            found = sock_diag.tcp_storage(netlink, storage)
    finally:
        os.close(storage)
    yield from ((sock, SocketState.of(sock.value)) for sock in found)
