"""accept(2), accept4(2): the next connection from the kernel's queue, put into the caller in one atomic step."""

from __future__ import annotations

import errno
import fcntl
import math
import os
import socket
from socket import SOL_SOCKET

from appswitch.linux import sockaddr
from appswitch.linux.arch import NR
from appswitch.linux.seccomp import Call
from appswitch.linux.view import release, view
from appswitch.peer import handoff
from appswitch.peer.handoff import Note
from appswitch.peer.tcp import END_AT_CLOSE
from appswitch.table.ends import INGRESS, TCP, UNIX, End, Options
from appswitch.trap import sigpipe
from appswitch.trap.calls.listen import SHORTEST, adopt
from appswitch.trap.namespaces import NestedNamespace, is_nested
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, as_int, cookie_of
from appswitch.trap.sockets import Listener, apply_options
from appswitch.trap.transports import full_queue
from appswitch.trap.waiting_calls import WaitingCall, deadline_of
from appswitch.trap.worker import Worker

_FLAGS = int(socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
_DEFER_ACCEPT = (socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT)  # the one option that is not inherited


#: Seconds until another try when there was no descriptor for a connection.
_SHORT = 0.1
#: Calls on one listener that are served before others have their turn.
_AT_ONCE = 64


class ShutDown(Exception):
    """The listener was shut down: accept() gives EINVAL (accept(2))."""


def _flags_of(call: Call) -> int:
    return as_int(call.a3) if call.nr == NR.accept4 else 0


def accept(worker: Worker, program: TrappedProgram, call: Call) -> None:
    flags = _flags_of(call)
    sock = program.borrow(call, call.a0)
    try:
        cookie = cookie_of(sock)
        listener = worker.listeners.of(cookie, sock)
        if listener is None:
            known = worker.listeners.replacement_for(cookie)
            if known is None:
                if is_nested(sock):
                    raise NestedNamespace
                program.proceed(call)
                return
            native, sock, listener = sock, adopt(program, call, sock, known), known
            release(native)
        if flags & ~_FLAGS:
            raise Failure(errno.EINVAL)
        sigpipe.at_accept(worker, program, call, listener, flags)
        if listener.waiting:
            # a parked call of this thread is over if the thread calls again
            worker.listeners.accepting.forget_waiter(listener, call.tid)
        try:
            taken = take(worker, sock)
        except ShutDown:
            raise Failure(errno.EINVAL) from None
        if taken is not None:
            if not _give(worker, program, call, flags, listener, *taken):
                put_back(worker, listener, *taken)
            worker.backlog_waiters.wake_one(listener.cookie)
        elif fcntl.fcntl(sock.fileno(), fcntl.F_GETFL) & os.O_NONBLOCK:
            raise Failure(errno.EAGAIN)
        else:
            wait(worker, listener, program, call, sock.fileno())
        worker.listeners.accepting.release(listener)
    finally:
        release(sock)


def take(worker: Worker, sock: Borrowed) -> tuple[int, Note] | None:
    """The next end in the listener's queue, as a descriptor of ours; None when there is none now."""
    while True:
        events = handoff.poll_now(sock.fileno())  # the listener may be a blocking one
        if not events:
            return None
        if events & handoff.SHUT:
            raise ShutDown
        try:
            fd = _next(sock) if worker.alone else _next_in_time(sock)
        except BlockingIOError:
            return None
        taken = worker.receiver.receive(fd)
        if taken is not None:
            return taken


def _next(sock: Borrowed) -> int:
    fd: int = sock._accept()[0]  # type: ignore[attr-defined]
    return fd


def _next_in_time(sock: Borrowed) -> int:
    """Another worker may empty the queue between poll() and accept(): never wait for longer than a tick."""
    before: bytes = sock.getsockopt(SOL_SOCKET, socket.SO_RCVTIMEO, 16)
    if before == SHORTEST:
        return _next(sock)
    sock.setsockopt(SOL_SOCKET, socket.SO_RCVTIMEO, SHORTEST)
    try:
        return _next(sock)
    finally:
        sock.setsockopt(SOL_SOCKET, socket.SO_RCVTIMEO, before)


def bring(worker: Worker, listener: Listener, end: int, note: Note) -> None:
    """Bring the server's end of a connection (a descriptor that stays ours) to one of our listeners.

    To a thread that waits in accept(), or into the queue. BlockingIOError: that is full. Another OSError: the listener
    is closed.
    """
    while (waiter := worker.listeners.accepting.next_waiter(listener)) is not None:
        copy = os.dup(end)
        if give(worker, waiter, listener, copy, note):
            return
        os.close(copy)
    handoff.send(handoff.open_carrier(listener.row.listener), end, note)


def to_waiting_call(worker: Worker, listener: Listener, end: int, note: Note) -> None:
    """As `bring`, for a connection that stands already: it waits for room if it must."""
    try:
        bring(worker, listener, end, note)
    except BlockingIOError:
        full_queue.put(worker, listener.row, end, note)
    except OSError:
        pass  # closed in this very moment: the caller sees a connection that ends at once


def give(worker: Worker, waiter: WaitingCall, listener: Listener, end: int, note: Note) -> bool:
    """Put an end into the caller of a parked accept(); False when the call is gone: the end is still ours.

    Anything else that goes wrong is the caller's own (EMFILE, EFAULT): it is told, and the connection is lost
    only where the kernel loses it too.
    """
    with waiter:
        return _give(worker, waiter.program, waiter.call, _flags_of(waiter.call), listener, end, note)


def _give(
    worker: Worker, program: TrappedProgram, call: Call, flags: int, listener: Listener, end: int, note: Note
) -> bool:
    client, server = (note.client, note.client_port), (note.server, note.server_port)
    cookie, options = cookie_of(view(end)), inherit(listener, end, note.kind)
    if call.a1:
        try:
            program.write_sized(call, call.a1, call.a2, sockaddr.encode(listener.family, *client))
        except FileNotFoundError:
            return False  # interrupted
        except (Failure, OSError) as error:
            os.close(end)
            program.fail(call, errno.EINVAL if error.errno == errno.EINVAL else errno.EFAULT)
            return True
    worker.ends.add(End(cookie, program.number, note.kind, listener.family, True, server, client, options=options))
    if note.kind == TCP:
        worker.accepted.add(program, end, cookie)
    if flags & socket.SOCK_NONBLOCK:
        fcntl.fcntl(end, fcntl.F_SETFL, os.O_NONBLOCK)
    try:
        program.hand_over(call, end, bool(flags & socket.SOCK_CLOEXEC))
    except OSError as error:
        worker.ends.forget(cookie)
        fcntl.fcntl(end, fcntl.F_SETFL, 0)  # the next call may want one that blocks
        if error.errno in (errno.ENOENT, errno.ESRCH, errno.EINPROGRESS):
            return False
        program.fail(call, errno.EMFILE)
        put_back(worker, listener, end, note)
        return True
    os.close(end)
    worker.counters.add("accepted")
    listener.accepts += 1
    return True


def inherit(listener: Listener, end: int, kind: int) -> Options:
    """Give an end its listener's options; returns those that the worker must remember with it."""
    sock = view(end)
    if kind in (TCP, INGRESS):  # in the queue they reset when they are closed
        sock.setsockopt(SOL_SOCKET, socket.SO_LINGER, END_AT_CLOSE)
    for level, name, value in listener.inherited:
        sock.setsockopt(level, name, value)
    options = listener.options.copy()
    if options:
        options.pop(_DEFER_ACCEPT, None)
        if kind != UNIX:
            apply_options(sock, options)
            sock.setsockopt(SOL_SOCKET, socket.SO_PRIORITY, 0)  # IP_TOS sets it, but not by inheritance
    return options


def put_back(worker: Worker, listener: Listener, end: int, note: Note) -> None:
    """Nobody took it: back into the kernel's queue, at its end; reset if the listener has gone meanwhile."""
    full_queue.put(worker, listener.row, end, note)
    os.close(end)


def wait(worker: Worker, listener: Listener, program: TrappedProgram, call: Call, fd: int) -> None:
    """Park a call; `fd` is a copy of the listener."""
    sock = view(fd)
    untimed = sock.getsockopt(SOL_SOCKET, socket.SO_RCVTIMEO, len(SHORTEST)) == SHORTEST
    deadline = math.inf if untimed else deadline_of(sock, socket.SO_RCVTIMEO)
    worker.listeners.accepting.wait(listener, program, call, fd, deadline)


def resume(worker: Worker, listener: Listener) -> None:
    """Something has arrived (or the listener was shut down): serve the parked calls, so many in a turn."""
    listeners = worker.listeners
    for _ in range(_AT_ONCE):
        if not listeners.accepting.has_waiters(listener):
            return
        try:
            taken = take(worker, view(listener.number))
        except OSError as error:
            if not worker.handle_fd_shortage(error):
                raise
            worker.events.call_later(_SHORT, lambda: resume(worker, listener))
            return
        except ShutDown:
            if (waiter := listeners.accepting.next_waiter(listener)) is not None:
                waiter.answer(errno.EINVAL)
            continue
        if taken is None:
            listeners.accepting.arm(listener, listener.number)
            return
        waiter = listeners.accepting.next_waiter(listener)
        if waiter is None or not give(worker, waiter, listener, *taken):
            put_back(worker, listener, *taken)
        worker.backlog_waiters.wake_one(listener.cookie)
    worker.events.call_later(0, lambda: resume(worker, listener))


def announced_late(worker: Worker, carrier: int) -> None:
    """The worker that made this connection is held up before it said what it is: nobody waits for that."""
    path = worker.receiver.late_carriers[carrier] = view(carrier).getsockname()

    def announced(_: int) -> None:
        worker.events.unwatch(view(carrier), handle)
        del worker.receiver.late_carriers[carrier]
        taken = worker.receiver.receive(carrier)
        if taken is None:
            return
        end, note = taken
        listener = worker.listeners.at_path(path)
        if listener is not None:
            to_waiting_call(worker, listener, end, note)
        os.close(end)

    handle = worker.events.watch(carrier, announced)
