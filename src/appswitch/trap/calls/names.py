"""Handles trapped getsockname(2) and getpeername(2): reports the virtual addresses in a socket's record (`end`)."""

from __future__ import annotations

import errno

from appswitch.linux import sockaddr
from appswitch.linux.seccomp import Call
from appswitch.linux.view import release
from appswitch.peer.tcp import is_connecting
from appswitch.table.ends import UNIX
from appswitch.trap.lost_ends import end_or_placeholder
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, cookie_of
from appswitch.trap.worker import Worker


def getsockname(worker: Worker, program: TrappedProgram, call: Call) -> None:
    sock = program.borrow(call, call.a0)
    try:
        cookie = cookie_of(sock)
        end = end_or_placeholder(worker, program, sock)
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
        end = end_or_placeholder(worker, program, sock)
        if end is None and worker.listeners.of(cookie, sock) is not None:
            raise Failure(errno.ENOTCONN)
        connected = end is None or end.kind == UNIX or _is_connected(sock)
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


def _is_connected(sock: Borrowed) -> bool:
    """Return whether the kernel reports a peer. A socket that is connecting, or has failed, has none."""
    try:
        sock.getpeername()
    except OSError:
        return False
    return True
