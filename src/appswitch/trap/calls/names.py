"""Handles trapped getsockname(2) and getpeername(2): reports the virtual addresses in our record of a socket (`End`).

A record can be lost, for example if a worker died while the disk was full. The kernel would then report the peer as
127.0.0.1 or as a Unix socket, and servers trust both. So such a connection reports no peer.
"""

from __future__ import annotations

import errno
import select
import socket

from appswitch.launch.namespace_setup import ACCEPTOR_PORT
from appswitch.linux import sockaddr
from appswitch.linux.seccomp import Call
from appswitch.linux.view import release
from appswitch.model.address import is_loopback, is_v4, pack
from appswitch.peer import handoff
from appswitch.peer.handoff import Peers
from appswitch.peer.tcp import is_connecting
from appswitch.table.ends import TCP, UNIX, End
from appswitch.trap.namespaces import NestedNamespace, is_of_host
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, cookie_of
from appswitch.trap.worker import Worker


def getsockname(worker: Worker, program: TrappedProgram, call: Call) -> None:
    sock = program.borrow(call, call.a0)
    try:
        cookie = cookie_of(sock)
        end = end_or_blank(worker, program, sock)
        listener = worker.listeners.of(cookie, sock) if end is None else None
    finally:
        release(sock)
    if end is not None:
        family, (address, port) = end.family, end.local
    elif listener is not None:
        family, (address, port) = listener.family, listener.name
    else:
        program.proceed(call)
        return
    program.write_sized(call, call.a1, call.a2, sockaddr.encode(family, address, port))
    program.reply(call)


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
    finally:
        release(sock)
    if end is None:
        program.proceed(call)
        return
    if end.closed or cookie in worker.connecting or not connected:
        raise Failure(errno.ENOTCONN)
    program.write_sized(call, call.a1, call.a2, sockaddr.encode(end.family, *end.peer))
    program.reply(call)


def _was_reset(sock: Borrowed) -> bool:
    return bool(handoff.poll_now(sock.fileno()) & select.POLLERR)


def _is_connected(sock: Borrowed) -> bool:
    """Return whether the kernel reports a peer. A socket that is connecting, or has failed, has none."""
    try:
        sock.getpeername()
    except OSError:
        return False
    return True


def end_or_blank(worker: Worker, program: TrappedProgram, sock: Borrowed) -> End | None:
    """Like `Worker.end_of`, but return a closed end without addresses for a connection whose record is lost."""
    try:
        return worker.end_of(cookie_of(sock), sock) or _blank_end(worker.peers, program, sock)
    except NestedNamespace:  # the namespace of a client that has exited looks like a nested one
        if (end := _blank_end(worker.peers, program, sock)) is None:
            raise
        return end


def _blank_end(peers: Peers, program: TrappedProgram, sock: Borrowed) -> End | None:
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
    unknown = pack("0.0.0.0" if family == socket.AF_INET else "::"), 0
    return End(cookie_of(sock), program.number, kind, family, server=True, local=unknown, peer=unknown, closed=True)


def _is_acceptor(host: str, port: int) -> bool:
    """Return whether this is the listener at which the worker makes local TCP connections."""
    return port == ACCEPTOR_PORT and is_loopback(pack(host.partition("%")[0]))
