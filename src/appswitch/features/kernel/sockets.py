"""Lists the TCP sockets of `--generator kernel` programs, by reading their BPF socket storage through sock_diag.

BPF programs (*hooks*) connected them, so no process of the switch knows them.
"""

import os
from collections.abc import Iterator

from appswitch.features.kernel import layout
from appswitch.features.kernel.layout import SocketState
from appswitch.linux.bpf import maps
from appswitch.linux.sockets import sock_diag
from appswitch.model.telemetry import flow
from appswitch.table import compiled
from appswitch.table.connections import ends
from appswitch.table.connections.ends import SocketRecord
from appswitch.table.connections.inventory import KernelConnection, KernelSocketInventory

#: For each path: the kind of connection end that policy treats alike, and the transport's name in listings.
_PATHS = {
    layout.LOCAL: (ends.TCP, flow.KERNEL),
    layout.REMOTE: (ends.REMOTE, flow.KERNEL),
    layout.FALLBACK: (ends.REMOTE, flow.FALLBACK),
    layout.EGRESS: (ends.EGRESS, "egress"),
    layout.INGRESS: (ends.INGRESS, "ingress"),
}


class KernelSockets(KernelSocketInventory):
    def connections(self, table_directory: str) -> list[KernelConnection]:
        result = []
        sockets = list(_sockets(table_directory))
        # On the fallback, only the switch's side of a connection tells whether it leads outside.
        to_outside = {
            ((state.peer, state.peer_port), (state.local, state.local_port))
            for _, state in sockets
            if state.role == layout.SERVER and state.path == layout.EGRESS
        }
        for sock, state in sockets:
            server = state.role == layout.SERVER
            if state.program and state.path in _PATHS and (sock.inode or (server and sock.is_unfinished)):
                kind, transport = _PATHS[state.path]
                local = state.local, state.local_port
                peer = state.peer, state.peer_port
                end = SocketRecord(sock.cookie, state.program, kind, sock.family, server, local, peer)
                end.leads_outside = (local, peer) in to_outside
                result.append(KernelConnection(end, transport, not sock.inode and sock.has_unread_data))
        return result

    def listener_inodes(self, table_directory: str) -> dict[tuple[int, bytes, int], list[int]]:
        inodes: dict[tuple[int, bytes, int], list[int]] = {}
        for sock, state in _sockets(table_directory):
            if state.role == layout.LISTENER:
                inodes.setdefault((state.program, state.local, state.local_port), []).append(sock.inode)
        return inodes


def _sockets(table_directory: str) -> Iterator[tuple[sock_diag.SocketWithStorage, SocketState]]:
    """Yield each TCP socket that has state from the hooks, with that state."""
    if (progress := compiled.read(table_directory)) is None:
        return
    try:
        storage = maps.open_map(progress.ends)
    except FileNotFoundError:  # the last such program has just exited
        return
    try:
        with sock_diag.open_socket() as netlink:
            stored = list(sock_diag.tcp_storage(netlink, storage))
    finally:
        os.close(storage)
    yield from ((sock, SocketState.unpack(sock.value)) for sock in stored)
