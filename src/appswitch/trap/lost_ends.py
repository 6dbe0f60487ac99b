"""Handles connections whose record (`End`) is lost, for example because a worker died while the disk was full.

The kernel would report their peer as 127.0.0.1 or as a Unix socket, and servers trust both. So they report no peer.
"""

from __future__ import annotations

import socket

from appswitch.launch.namespace_setup import ACCEPTOR_PORT
from appswitch.model.address import is_loopback, is_v4, pack
from appswitch.peer.handoff import Peers
from appswitch.table.ends import TCP, UNIX, End
from appswitch.trap.namespaces import NestedNamespace, is_of_host
from appswitch.trap.program import Borrowed, TrappedProgram, cookie_of
from appswitch.trap.worker import Worker


def end_or_placeholder(worker: Worker, program: TrappedProgram, sock: Borrowed) -> End | None:
    """Like `Worker.end_of`, but return a closed end without addresses for a connection whose record is lost."""
    try:
        return worker.end_of(cookie_of(sock), sock) or _placeholder(worker.peers, program, sock)
    except NestedNamespace:  # the namespace of a client that has exited looks like a nested one
        if (end := _placeholder(worker.peers, program, sock)) is None:
            raise
        return end


def _placeholder(peers: Peers, program: TrappedProgram, sock: Borrowed) -> End | None:
    """Return an end without addresses if the switch made this connection, and otherwise None."""
    try:
        names = sock.getpeername(), sock.getsockname()
    except OSError:
        return None
    if sock.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE) != socket.SOCK_STREAM:
        return None
    family = sock.getsockopt(socket.SOL_SOCKET, socket.SO_DOMAIN)
    if family == socket.AF_UNIX and peers.is_ours(sock) and is_of_host(sock):
        kind, family = UNIX, socket.AF_INET if is_v4(program.identity.vip) else socket.AF_INET6
    elif family in (socket.AF_INET, socket.AF_INET6) and any(_is_acceptor(*name[:2]) for name in names):
        kind = TCP
    else:
        return None
    unspecified = pack("0.0.0.0" if family == socket.AF_INET else "::"), 0
    return End(cookie_of(sock), program.number, kind, family, True, unspecified, unspecified, closed=True)


def _is_acceptor(host: str, port: int) -> bool:
    return port == ACCEPTOR_PORT and is_loopback(pack(host.partition("%")[0]))
