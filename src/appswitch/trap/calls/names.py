"""Handles trapped getsockname(2) and getpeername(2): reports the virtual addresses in our record of a socket.

A record can be lost, for example if a worker died while the disk was full. The kernel would then report the peer as
127.0.0.1 or as a Unix socket, and servers trust both. So such a connection reports no peer.
"""

import errno
import select
import socket
from socket import IPPROTO_TCP

from appswitch.linux.sockets.sockopt import SO_PROTOCOL
from appswitch.linux.sockets.tcp import is_connecting
from appswitch.linux.sockets.view import release, view
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.address import is_v4, pack
from appswitch.peer import handoff
from appswitch.peer.handoff import Peers
from appswitch.table.connections.ends import BOUND, TCP, UNIX, SocketRecord
from appswitch.trap.addresses.link_local import encode_name
from appswitch.trap.inspection.namespaces import NestedNamespace, is_of_host
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, cookie_of
from appswitch.trap.sockets import name_of
from appswitch.trap.transports.acceptors import is_acceptor_connection
from appswitch.trap.worker import Worker


def getsockname(worker: Worker, program: TrappedProgram, call: Call) -> None:
    sock = program.borrow(call, call.a0)
    try:
        if (end := end_or_blank(worker, program, sock)) is not None:
            is_bound = end.server or end.binding & BOUND
            local = program.hostname_ports.shown(IPPROTO_TCP, end.local) if is_bound else end.local
            name = encode_name(program, sock, end.family, local)
        elif (listener := worker.listeners.of(cookie_of(sock), sock)) is not None:
            native = view(listener.native) if listener.native >= 0 else None
            local = program.hostname_ports.shown(IPPROTO_TCP, listener.name)
            name = encode_name(program, native, listener.family, local)
        else:
            name = _bound_hostname(program, sock)
    finally:
        release(sock)
    _answer(program, call, name)


def _bound_hostname(program: TrappedProgram, sock: Borrowed) -> bytes:
    """Return the sockaddr of a UDP or unconnected TCP socket that is bound to a hostname, and b"" for any other."""
    if not program.hostname_ports.addresses or not program.owns(sock):
        return b""
    family = sock.getsockopt(socket.SOL_SOCKET, socket.SO_DOMAIN)
    if family not in (socket.AF_INET, socket.AF_INET6):
        return b""
    real = name_of(sock)
    shown = program.hostname_ports.shown(sock.getsockopt(socket.SOL_SOCKET, SO_PROTOCOL), real)
    return b"" if shown == real else encode_name(program, sock, family, shown)


def getpeername(worker: Worker, program: TrappedProgram, call: Call) -> None:
    sock = program.borrow(call, call.a0)
    try:
        cookie = cookie_of(sock)
        end = end_or_blank(worker, program, sock)
        if end is None and worker.listeners.of(cookie, sock) is not None:
            raise Failure(errno.ENOTCONN)
        connected = end is None or (not _was_reset(sock) if end.kind == UNIX else _is_connected(sock))
        if not connected and (pending := worker.background.get(cookie) or worker.remote_connects.get(cookie)):
            connected = pending.promised and is_connecting(sock)  # promised: SO_ERROR has already reported success
        if end is not None and (end.closed or cookie in worker.connecting or not connected):
            raise Failure(errno.ENOTCONN)
        name = b"" if end is None else encode_name(program, sock, end.family, end.shown_peer)
    finally:
        release(sock)
    _answer(program, call, name)


def _answer(program: TrappedProgram, call: Call, name: bytes) -> None:
    """Answer with this sockaddr, or leave the call to the kernel if it is empty."""
    if name:
        program.write_sized(call, call.a1, call.a2, name)
        program.reply(call)
    else:
        program.proceed(call)


def _was_reset(sock: Borrowed) -> bool:
    return bool(handoff.poll_now(sock.fileno()) & select.POLLERR)


def _is_connected(sock: Borrowed) -> bool:
    """Return whether the kernel reports a peer. A socket that is connecting, or has failed, has none."""
    try:
        sock.getpeername()
    except OSError:
        return False
    return True


def end_or_blank(worker: Worker, program: TrappedProgram, sock: Borrowed) -> SocketRecord | None:
    """Like `Worker.end_of`, but return a closed end without addresses for a connection whose record is lost."""
    try:
        return worker.end_of(cookie_of(sock), sock) or _blank_end(worker.peers, program, sock)
    except NestedNamespace:  # the namespace of a client that has exited looks like a nested one
        if (end := _blank_end(worker.peers, program, sock)) is None:
            raise
        return end


def _blank_end(peers: Peers, program: TrappedProgram, sock: Borrowed) -> SocketRecord | None:
    """Return an end without addresses if the switch made this connection, and otherwise None."""
    if not _is_connected(sock) or sock.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE) != socket.SOCK_STREAM:
        return None
    family = sock.getsockopt(socket.SOL_SOCKET, socket.SO_DOMAIN)
    if family == socket.AF_UNIX and peers.is_ours(sock) and is_of_host(sock):
        kind, family = UNIX, socket.AF_INET if is_v4(program.identity.vip) else socket.AF_INET6
    elif family in (socket.AF_INET, socket.AF_INET6) and is_acceptor_connection(sock):
        kind = TCP
    else:
        return None
    unknown = pack("0.0.0.0" if family == socket.AF_INET else "::"), 0
    return SocketRecord(
        cookie_of(sock), program.number, kind, family, server=True, local=unknown, peer=unknown, closed=True
    )
