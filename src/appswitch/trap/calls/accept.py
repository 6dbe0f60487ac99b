"""Handles a program's trapped accept(2) and accept4(2), in the worker process.

A listener is really a Unix socket. Each entry in its queue is a *carrier*: a Unix connection that brings the server's
socket (`server_fd`), and its virtual addresses. A *parked* call is one that is left blocked, to answer later.
`peer/handoff.py` has a worked example.
"""

import errno
import fcntl
import math
import os
import socket
from functools import partial
from socket import SOL_SOCKET

from appswitch.linux.arch import NR
from appswitch.linux.libc import closing_fd
from appswitch.linux.sockets.tcp import END_AT_CLOSE
from appswitch.linux.sockets.view import release, view
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.service import Service
from appswitch.peer import handoff
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table.connections.ends import INGRESS, TCP, UNIX, Options, SocketRecord
from appswitch.trap.addresses.bound_ports import allow_rebinding
from appswitch.trap.addresses.link_local import encode_name
from appswitch.trap.answering import answers, new_descriptors
from appswitch.trap.answering.waiting_calls import WaitingCall, deadline_of
from appswitch.trap.calls.listen import adopt
from appswitch.trap.inspection.namespaces import NestedNamespace, is_nested
from appswitch.trap.listeners import foreign_listeners
from appswitch.trap.listeners.listener_options import MIN_TIMEOUT, NOT_PASSED, notice_untrapped
from appswitch.trap.listeners.listeners import is_replacement
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, as_int, cookie_of
from appswitch.trap.sockets import Listener, apply_options
from appswitch.trap.transports import full_queue
from appswitch.trap.worker import Worker

VALID_FLAGS = int(socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
#: Seconds before a retry when no descriptor was available for a connection.
_RETRY_DELAY = 0.1
#: The maximum number of calls on one listener that are served before other events.
_MAX_BATCH = 64


class ShutDown(Exception):
    """Raised when the listener was shut down. accept() then fails with EINVAL."""


def flags_of(call: Call) -> int:
    return as_int(call.a3) if call.nr == NR.accept4 else 0


def accept(worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Answer with the next queued connection, or park the call if the listener is blocking."""
    flags = flags_of(call)
    sock = program.borrow(call, call.a0)
    try:
        cookie = cookie_of(sock)
        if (listener := worker.listeners.of(cookie, sock)) is None:
            if (replacement := worker.listeners.replacement_for(cookie)) is None:
                if is_nested(sock):
                    raise NestedNamespace
                if is_replacement(sock) and not program.owns(sock):
                    raise Failure(errno.EINVAL)  # its service has ended, and what is left in its queue is for nobody
                program.proceed(call)
                return
            native, sock, listener = sock, adopt(worker, program, call, sock, replacement), replacement
            release(native)
        if flags & ~VALID_FLAGS:
            raise Failure(errno.EINVAL)
        if listener.program != program.number:
            foreign_listeners.check_accept(worker, program, listener)
        listener.note_thread(call.tid)
        if listener.waiting:
            # A new call from this thread means that its parked one was interrupted.
            worker.listeners.accepting.forget_waiter(listener, call.tid)
        if program.strays:
            new_descriptors.vacate_stray(program, call)
        try:
            dequeued = _dequeue_ready(worker, listener, sock)
        except ShutDown:
            raise Failure(errno.EINVAL) from None
        if dequeued is not None:
            notice_untrapped(listener, sock.fileno())
            if not _answer_accept(worker, program, call, flags, listener, *dequeued):
                put_back(worker, listener, *dequeued)
            worker.backlog_waiters.wake_one(listener.cookie)
        elif not os.get_blocking(sock.fileno()):
            raise Failure(errno.EAGAIN)
        else:
            wait(worker, listener, program, call, sock.fileno())
        worker.listeners.accepting.release(listener)
    finally:
        release(sock)


def dequeue(worker: Worker, sock: Borrowed) -> tuple[int, ConnectionAddresses] | None:
    """Dequeue the next connection. Returns our descriptor for it and its addresses, or None if the queue is empty."""
    while True:
        events = handoff.poll_now(sock.fileno())  # poll first, because the listener may be blocking
        if not events:
            return None
        if events & handoff.SHUTDOWN_EVENTS:
            raise ShutDown
        try:
            fd = _accept(sock) if worker.is_only_worker else _accept_with_timeout(sock)
        except BlockingIOError:
            return None
        if (dequeued := worker.receiver.receive(fd)) is not None:
            return dequeued


def _dequeue_ready(worker: Worker, listener: Listener, sock: Borrowed) -> tuple[int, ConnectionAddresses] | None:
    """Like `dequeue`, but set aside the connections that TCP_DEFER_ACCEPT still keeps from the program."""
    while (dequeued := dequeue(worker, sock)) is not None:
        if not (listener.defer_seconds and worker.deferred.retain_if_idle(listener.row, *dequeued)):
            return dequeued
        os.close(dequeued[0])
        worker.backlog_waiters.wake_one(listener.cookie)
    return None


def defer(worker: Worker, row: Service, server_fd: int, addresses: ConnectionAddresses) -> bool:
    """Retain a copy of an established connection if its listener waits for data, and return whether so."""
    return worker.deferred.takes(row) and worker.deferred.retain_if_idle(row, server_fd, addresses)


def _accept(sock: Borrowed) -> int:
    fd: int = sock._accept()[0]  # type: ignore[attr-defined]
    return fd


def _accept_with_timeout(sock: Borrowed) -> int:
    """Accept with a timeout of one kernel tick, because another worker may empty the queue after our poll()."""
    saved_timeout: bytes = sock.getsockopt(SOL_SOCKET, socket.SO_RCVTIMEO, 16)
    if saved_timeout == MIN_TIMEOUT:
        return _accept(sock)
    sock.setsockopt(SOL_SOCKET, socket.SO_RCVTIMEO, MIN_TIMEOUT)
    try:
        return _accept(sock)
    finally:
        sock.setsockopt(SOL_SOCKET, socket.SO_RCVTIMEO, saved_timeout)


def deliver(worker: Worker, listener: Listener, server_fd: int, addresses: ConnectionAddresses) -> None:
    """Pass a copy to a blocked accept(), or queue it. Raises BlockingIOError if full, or OSError if closed."""
    if listener.defer_seconds and defer(worker, listener.row, server_fd, addresses):
        return
    while listener.waiting:
        copy = _copy_with_view(server_fd)  # if descriptors have run out, the call must keep waiting
        waiter = worker.listeners.accepting.next_waiter(listener)
        if waiter is not None and answer_waiter(worker, waiter, listener, copy, addresses):
            return
        os.close(copy)
    answers.send_carrier(handoff.open_carrier(listener.row.listener), server_fd, addresses)


def _copy_with_view(fd: int) -> int:
    """Return a copy of a socket, and create its view, which needs spare descriptors for a moment. Raises OSError."""
    copy = os.dup(fd)
    try:
        view(copy)
    except OSError:
        os.close(copy)
        raise
    return copy


def deliver_established(worker: Worker, listener: Listener, server_fd: int, addresses: ConnectionAddresses) -> None:
    """Like `deliver`, but wait for queue space if necessary. Raises OSError only if descriptors have run out."""
    try:
        deliver(worker, listener, server_fd, addresses)
    except BlockingIOError:
        full_queue.put(worker, listener.row, server_fd, addresses)
    except OSError as error:  # if the listener has just closed, the client sees the connection end immediately
        if worker.handle_fd_shortage(error):
            raise


def answer_waiter(
    worker: Worker, waiter: WaitingCall, listener: Listener, server_fd: int, addresses: ConnectionAddresses
) -> bool:
    """Answer a parked accept() with the socket or an error. Return False if the caller still owns the socket."""
    with waiter:
        return _answer_accept(
            worker, waiter.program, waiter.call, flags_of(waiter.call), listener, server_fd, addresses
        )


def _answer_accept(
    worker: Worker,
    program: TrappedProgram,
    call: Call,
    flags: int,
    listener: Listener,
    server_fd: int,
    addresses: ConnectionAddresses,
) -> bool:
    """Answer any accept(), as `answer_waiter` describes. Its arguments `a1` and `a2` receive the client's address."""
    try:
        cookie = cookie_of(view(server_fd))
    except OSError as error:  # no descriptor is free for the view
        worker.failed(program, call, error)
        return False
    client, server = (addresses.client, addresses.client_port), (addresses.server, addresses.server_port)
    options = inherit(listener, server_fd, addresses.kind)
    end = SocketRecord(cookie, program.number, addresses.kind, listener.family, True, server, client, options=options)
    if addresses.kind == TCP:
        end.binding = allow_rebinding(view(server_fd))
    worker.ends.add(end)
    if addresses.kind == TCP:
        worker.accepted.add(program, server_fd, cookie)
    worker.peer_ports.assign(end)
    if call.a1:
        try:
            name = encode_name(program, view(server_fd), listener.family, end.shown_peer)
            program.write_sized(call, call.a1, call.a2, name)
        except FileNotFoundError:
            worker.ends.forget(cookie)
            program.interruptions.note(call)
            return False
        except (Failure, OSError) as error:
            worker.ends.forget(cookie)
            os.close(server_fd)
            program.answer(call, errno.EINVAL if error.errno == errno.EINVAL else errno.EFAULT)
            return True
    if flags & socket.SOCK_NONBLOCK:
        fcntl.fcntl(server_fd, fcntl.F_SETFL, os.O_NONBLOCK)
    try:
        cloexec = bool(flags & socket.SOCK_CLOEXEC)
        new_descriptors.hand_over(worker, program, call, server_fd, cloexec, partial(take_back, worker, listener))
    except OSError as error:
        worker.ends.forget(cookie)
        fcntl.fcntl(server_fd, fcntl.F_SETFL, 0)  # the next accept() may want a blocking socket
        if error.errno in new_descriptors.CANCELLED:
            return False
        program.answer(call, errno.EMFILE)
        put_back(worker, listener, server_fd, addresses)
        return True
    os.close(server_fd)
    worker.counters.add("accepted")
    listener.accepts += 1
    return True


def inherit(listener: Listener, server_fd: int, kind: int) -> Options:
    """Copy a listener's options to an accepted socket. Returns the emulated options to store with it."""
    sock = view(server_fd)
    if kind in (TCP, INGRESS):  # while queued, these are set to reset on close
        sock.setsockopt(SOL_SOCKET, socket.SO_LINGER, END_AT_CLOSE)
    for level, name, value in listener.inherited:
        sock.setsockopt(level, name, value)
    options = {key: value for key, value in listener.options.items() if key not in NOT_PASSED}
    if options and kind != UNIX:
        apply_options(sock, options)
        sock.setsockopt(SOL_SOCKET, socket.SO_PRIORITY, 0)  # IP_TOS sets it, but not by inheritance
    return options


def put_back(worker: Worker, listener: Listener, server_fd: int, addresses: ConnectionAddresses) -> None:
    """Queue an undelivered connection again, and close `server_fd`. If the listener is gone, reset it."""
    full_queue.put(worker, listener.row, server_fd, addresses)
    os.close(server_fd)


def take_back(worker: Worker, listener: Listener, server_fd: int) -> None:
    """Like `put_back`, for a connection that was installed in a process whose accept() then lost its answer."""
    if (end := worker.ends.get(cookie_of(view(server_fd)))) is None:
        os.close(server_fd)
        return
    worker.ends.forget(end.cookie)
    fcntl.fcntl(server_fd, fcntl.F_SETFL, 0)
    put_back(worker, listener, server_fd, ConnectionAddresses(end.kind, *end.peer, *end.local))


def wait(worker: Worker, listener: Listener, program: TrappedProgram, call: Call, fd: int) -> None:
    """Park an accept(). `fd` is a copy of the listener. MIN_TIMEOUT is ours, and means that the program set none."""
    sock = view(fd)
    untimed = sock.getsockopt(SOL_SOCKET, socket.SO_RCVTIMEO, len(MIN_TIMEOUT)) == MIN_TIMEOUT
    deadline = math.inf if untimed else deadline_of(sock, socket.SO_RCVTIMEO)
    worker.listeners.accepting.wait(listener, program, call, fd, deadline)


def resume(worker: Worker, listener: Listener) -> None:
    """Serve a batch of parked calls, because a connection has arrived or the listener was shut down."""
    listeners = worker.listeners
    for _ in range(_MAX_BATCH):
        if not listeners.accepting.has_waiters(listener):
            return
        try:
            dequeued = _dequeue_ready(worker, listener, view(listener.number))
        except OSError as error:
            if not worker.handle_fd_shortage(error):
                raise
            worker.events.call_later(_RETRY_DELAY, lambda: resume(worker, listener))
            return
        except ShutDown:
            if (waiter := listeners.accepting.next_waiter(listener)) is not None:
                waiter.answer(errno.EINVAL)
            continue
        if dequeued is None:
            listeners.accepting.arm(listener, listener.number)
            return
        waiter = listeners.accepting.next_waiter(listener)
        if waiter is None or not answer_waiter(worker, waiter, listener, *dequeued):
            put_back(worker, listener, *dequeued)
        worker.backlog_waiters.wake_one(listener.cookie)
    worker.events.call_later(0, lambda: resume(worker, listener))


def await_late_addresses(worker: Worker, carrier: int) -> None:
    """Deliver a carrier's socket later, without blocking: the worker that sent it has not written its message yet."""
    path = worker.receiver.late_carriers[carrier] = view(carrier).getsockname()

    def on_addresses(_: int) -> None:
        worker.events.unwatch(view(carrier), handle)
        del worker.receiver.late_carriers[carrier]
        if (dequeued := worker.receiver.receive(carrier)) is None:
            return
        server_fd, addresses = dequeued
        with closing_fd(server_fd):
            if (listener := worker.listeners.at_path(path)) is not None:
                deliver_established(worker, listener, server_fd, addresses)

    handle = worker.events.watch(carrier, on_addresses)
