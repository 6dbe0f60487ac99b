"""Handles connect(AF_UNSPEC), with which a program aborts a connection, as .NET does to end another thread's call.

The peer must get a reset, or it would take half a reply for a whole one. A TCP socket is simply disconnected. If it is
one of the host, it is then in the same state as after a refused connect, and is never connected or bound again.

A Unix socket resets its peer only when it is closed with unread data (`linger`), and shutdown() would look like a clean
end. So the program gets another socket in its place. Threads that are reading or writing keep the old one open, and are
therefore made to restart their calls, which then fail on the new one.
"""

import _socket
import os
import select
from contextlib import closing
from dataclasses import replace
from functools import partial
from socket import AF_UNIX, SHUT_RD, SHUT_RDWR, SO_OOBINLINE, SO_REUSEADDR, SOCK_STREAM, SOL_SOCKET

from appswitch.linux.process import sleepers
from appswitch.linux.syscalls import ptrace
from appswitch.peer import handoff
from appswitch.table.connections.ends import HIDDEN_REUSE, TCP, UNIX, SocketRecord
from appswitch.trap.addresses import bound_ports
from appswitch.trap.calls import linger
from appswitch.trap.program import TrappedProgram, cookie_of, read_options
from appswitch.trap.sockets import SUPPORTED_BY_UNIX, apply_options
from appswitch.trap.transports.attempt import DISCONNECT, Attempt, raw_connect
from appswitch.trap.worker import Worker

#: Seconds between the checks whether interrupted threads have stopped. The delay doubles from the first to the last.
_FIRST_DELAY = 0.001
_LAST_DELAY = 0.2


def disconnect(attempt: Attempt) -> None:
    """Reset the socket's connection, if it has one, and answer the call."""
    worker = attempt.worker
    sock = attempt.sock
    end = attempt.previous_end
    code = 0
    if end is None or end.kind == TCP:
        code = raw_connect(sock.fileno(), DISCONNECT)
        if end is not None:
            worker.ends.forget(end.cookie)
            if end.binding & HIDDEN_REUSE:  # the socket reserves its port itself again
                sock.setsockopt(SOL_SOCKET, SO_REUSEADDR, 0)
    else:
        if (background := worker.background.get(end.cookie)) is not None:
            background.close()
        if end.kind != UNIX:
            code = raw_connect(sock.fileno(), DISCONNECT)
        elif not handoff.poll_now(sock.fileno()) & select.POLLHUP:
            _abort_unix_pair(attempt, end)
        if not code:
            mark_closed(worker, end)
    attempt.program.answer(attempt.call, code)


def mark_closed(worker: Worker, end: SocketRecord) -> None:
    """Record that the socket has no connection any more, and can be connected again."""
    end.closed = True
    end.local = bound_ports.unbound_name(end)
    worker.ends.persist_closed(end.cookie)


def _abort_unix_pair(attempt: Attempt, end: SocketRecord) -> None:
    worker = attempt.worker
    program = attempt.program
    pid = program.group(attempt.thread)
    old = _socket.socket(fileno=os.dup(attempt.sock.fileno()))
    users = sleepers.users_of(pid, _replace_socket(attempt, end), attempt.thread)
    interrupted = [tid for tid in (*users.blocked, *users.unknown) if ptrace.interrupt(tid)]
    try:
        for tid in users.blocked:
            if tid not in interrupted and not sleepers.wake_traced(pid, tid):
                old.shutdown(SHUT_RDWR)  # nothing else would end its call
    finally:
        _close_when_stopped(worker, program, old, end, interrupted, _FIRST_DELAY)


def _replace_socket(attempt: Attempt, end: SocketRecord) -> int:
    """Give the caller a socket that has been reset, as TCP's would be. Return its inode."""
    worker = attempt.worker
    new, peer = _socket.socketpair(AF_UNIX, SOCK_STREAM)
    with closing(new):
        with closing(peer):
            new.send(b"\0")  # which the peer leaves unread
        attempt.copy_settings(new)
        apply_options(new, read_options(attempt.sock, SUPPORTED_BY_UNIX))
        new_end = replace(end, cookie=cookie_of(new), slot=-1)
        worker.ends.add(new_end)
        worker.bound_clients.add(new_end, new)
        mark_closed(worker, new_end)
        attempt.exchange(new)
        return os.fstat(new.fileno()).st_ino


def _close_when_stopped(
    worker: Worker, program: TrappedProgram, old: _socket.socket, end: SocketRecord, threads: list[int], delay: float
) -> None:
    """Close the old socket with a reset, once the interrupted threads cannot read the trigger any more."""
    if remaining := [tid for tid in threads if not ptrace.release(tid)]:
        retry = partial(_close_when_stopped, worker, program, old, end, remaining, min(2 * delay, _LAST_DELAY))
        worker.events.call_later(delay, retry)
        return
    with closing(old):
        old.setsockopt(SOL_SOCKET, SO_OOBINLINE, 0)
        linger.arrange_reset(worker, program, old, end)
        old.shutdown(SHUT_RD)  # this wakes threads that poll it, and shows the peer no end of file
