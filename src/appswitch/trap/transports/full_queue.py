"""Handles a trapped connect() to a server whose accept queue is full. As in the kernel, it waits for space.

A connection is queued by a *carrier*, a Unix connection to the listener that passes the server's socket and the virtual
addresses. Of a socket pair, `ours` goes to the client and `theirs` to the server. A `row` describes the server's
listener.

The caller gets a placeholder (`backlogged_connects`), or a Unix pair that looks as if it were connecting. A blocking
caller needs that too, because Python polls its socket after a signal. If neither is possible, a blocking `connect()` is
only parked. Any other succeeds at once, and the connection waits in the switch. A repeated blocking `connect()` then
waits until that has been queued.
"""

import errno
import os
import select
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from socket import SOL_SOCKET

from appswitch.linux.sockets.sockopt import TCP_ESTABLISHED
from appswitch.linux.sockets.tcp import reset_on_close, state_of
from appswitch.linux.sockets.view import view
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.service import Service
from appswitch.peer import handoff
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table.connections.ends import TCP, UNIX, SocketRecord
from appswitch.trap.answering import answers
from appswitch.trap.answering.waiting_calls import WaitingCall, deadline_of
from appswitch.trap.inspection.socket_finder import SocketFinder
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, cookie_of
from appswitch.trap.transports import backlogged_connects, tcp, unix
from appswitch.trap.transports.attempt import CLOSED_PORT, Attempt, loopback_address, raw_connect
from appswitch.trap.transports.backlogged_connects import Reroute
from appswitch.trap.transports.local_failover import CLOSED, replacement
from appswitch.trap.worker import Worker


def wait(
    attempt: Attempt, row: Service, addresses: ConnectionAddresses, retry: Callable[[], None], reroute: Reroute
) -> None:
    """Make the caller wait for space in the instance's queue, and leave the call blocked or answer it.

    `retry` restarts a parked call, and `reroute` a connect that has a placeholder. Only the former needs no descriptor,
    so when the worker can spare none, a non-blocking connect() raises Failure.
    """
    tracer = attempt.program.signal_tracer
    if tracer is None or not tracer.owes_interruption(attempt.cookie):
        _wait(attempt, row, addresses, retry, reroute, interrupt=False)
        return
    _wait(attempt, row, addresses, retry, reroute, interrupt=True)  # it raises if another signal has ended the call
    tracer.on_interrupted(attempt.cookie)
    attempt.program.interruptions.on_interrupting_connect(attempt.call)
    attempt.program.failed_calls.follow(attempt.call.tid)


def _wait(
    attempt: Attempt,
    row: Service,
    addresses: ConnectionAddresses,
    retry: Callable[[], None],
    reroute: Reroute,
    *,
    interrupt: bool,
) -> None:
    """Do the work of `wait`. With `interrupt`, the connect begins, and the call is answered with EINTR."""
    worker = attempt.worker
    nonblocking = bool(attempt.open_flags() & os.O_NONBLOCK)
    has_room = worker.backlog_waiters.has_room(row.cookie)
    if nonblocking and not has_room:
        worker.counters.add("backlog_full")
        raise Failure(errno.ENOBUFS)
    if has_room and unix.is_possible(attempt, row.transport):
        ours, theirs = _connecting_pair()
        with ExitStack() as on_failure, ours:
            on_failure.callback(theirs.close)
            worker.buffers.apply(theirs)
            attempt.copy_settings(ours)
            options = attempt.options()
            if attempt.swap(ours):  # this fails if another process also has the socket
                end = attempt.register_end(cookie_of(ours), UNIX, addresses, options, in_progress=True, connected=False)
                finder = SocketFinder.of_call(attempt.program, attempt.call, ours)
                waiting = QueuedConnect(worker, row, addresses, end, theirs, finder, attempt.recorder("unix"))
                if nonblocking:
                    attempt.program.answer(attempt.call, errno.EINPROGRESS)
                elif interrupt:  # it stayed TCP before the signal, as when another process still had the socket
                    attempt.program.answer(attempt.call, errno.EINTR)
                else:
                    waiting.park(attempt.program, attempt.call, ours)
                on_failure.pop_all()
                return
    if has_room and backlogged_connects.begin(attempt, row, addresses, reroute, interrupt=interrupt):
        return
    if nonblocking or interrupt or not attempt.program.generator.valid(attempt.call):
        tcp.connect(attempt, partial(_retain_connection, attempt, row), addresses, interrupt=interrupt)
    else:
        if (tracer := attempt.program.signal_tracer) is not None:
            tracer.on_full_queue(attempt.cookie)
        parked = worker.pending.park(attempt.program, attempt.call)
        deadline = deadline_of(attempt.sock, socket.SO_SNDTIMEO)
        worker.pending.time_out(parked, attempt.cookie, deadline, errno.EINPROGRESS)
        worker.backlog_waiters.wait(row.cookie, lambda: parked.resume(retry))


def _retain_connection(attempt: Attempt, row: Service, server_fd: int, addresses: ConnectionAddresses) -> None:
    """Keep the caller's new TCP connection until the queue has space, and then answer the calls of `wait_again`."""
    worker, cookie = attempt.worker, attempt.cookie

    def on_queued() -> None:
        for waiting in list(worker.unqueued.pop(cookie, ())):
            if waiting.is_pending():
                waiting.answer()
                if (end := worker.ends.get(cookie)) is not None:
                    end.in_progress = False

    _deliver_later(worker, row, os.dup(server_fd), addresses, attempt.program, on_queued)
    worker.unqueued[cookie] = []


def wait_again(attempt: Attempt, end: SocketRecord) -> bool:
    """Park a repeated blocking connect() if its TCP connection still waits for queue space, and return whether so."""
    worker, sock = attempt.worker, attempt.sock
    blocked_calls = worker.unqueued.get(end.cookie)
    if blocked_calls is None or not os.get_blocking(sock.fileno()) or state_of(sock) != TCP_ESTABLISHED:
        return False
    # After a non-blocking connect(), the kernel would report success once more. This call takes that.
    raw_connect(sock.fileno(), loopback_address(end.family, CLOSED_PORT, v4=end.family == socket.AF_INET))
    end.in_progress = True
    if (tracer := attempt.program.signal_tracer) is not None:
        tracer.on_full_queue(end.cookie)
    waiting = worker.pending.park(attempt.program, attempt.call)
    worker.pending.time_out(waiting, end.cookie, deadline_of(sock, socket.SO_SNDTIMEO), errno.EALREADY)
    waiting.at_end(lambda: blocked_calls.remove(waiting))
    blocked_calls.append(waiting)
    return True


def _connecting_pair() -> tuple[socket.socket, socket.socket]:
    """Return a Unix pair whose first end polls like a connecting TCP socket: neither readable nor writable."""
    ours, theirs = socket.socketpair()
    ours.setsockopt(SOL_SOCKET, socket.SO_SNDBUF, 0)
    with suppress(BlockingIOError):
        while True:
            ours.send(bytes(256), socket.MSG_DONTWAIT)
    return ours, theirs


@dataclass(eq=False)
class QueuedConnect:
    """A connect() over a Unix pair that waits for queue space. `record` receives its errno, or 0."""

    worker: Worker
    row: Service
    addresses: ConnectionAddresses
    end: SocketRecord
    theirs: socket.socket
    finder: SocketFinder
    record: Callable[[Service, int], None]
    blocked_calls: list[WaitingCall] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.worker.connecting[self.end.cookie] = self
        self.end.closed = False
        self.worker.ends.persist_closed(self.end.cookie)  # if the worker dies, the connection must count as closed
        self._wait_for_space()

    def _wait_for_space(self) -> None:
        self.worker.backlog_waiters.retain(self.row, self.theirs.fileno(), self.addresses, self._retry)

    def park(self, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
        """Park a blocking connect() on this socket until the outcome is known."""
        waiting = self.worker.pending.park(program, call)
        self.worker.pending.time_out(waiting, self.end.cookie, deadline_of(sock, socket.SO_SNDTIMEO), errno.EINPROGRESS)
        waiting.at_end(lambda: self.blocked_calls.remove(waiting))
        self.blocked_calls.append(waiting)

    def _retry(self) -> None:
        is_hung_up = handoff.poll_now(self.theirs.fileno()) & select.POLLHUP  # closed, or ended by a new policy
        if is_hung_up or (ours := self.finder.copy()) < 0:
            self._finish(errno.ECONNABORTED)
            return
        with socket.socket(fileno=ours) as client:
            try:
                carrier = handoff.open_carrier(self.row.listener)
            except BlockingIOError:
                self._wait_for_space()
                return
            except OSError as error:
                program = self.worker.programs.get(self.end.program) if isinstance(error, CLOSED) else None
                if program is not None and (row := replacement(self.worker, program, self.row, self.addresses)):
                    self.row = row
                    self._retry()
                else:
                    self._finish(errno.ECONNREFUSED)  # poll() reports an error and a hang-up
                return
            with suppress(BlockingIOError):
                while self.theirs.recv(1 << 16, socket.MSG_DONTWAIT):  # discard the filler of `_connecting_pair`
                    pass
            self.worker.buffers.apply(client)
        answers.send_carrier(carrier, self.theirs.fileno(), self.addresses)
        self.worker.counters.add("unix")
        self._finish(0)

    def _finish(self, code: int) -> None:
        self.record(self.row, code)
        del self.worker.connecting[self.end.cookie]
        self.theirs.close()
        self.end.closed = bool(code)
        self.worker.ends.persist_closed(self.end.cookie, bool(code))
        for waiting in self.blocked_calls.copy():
            if waiting.is_pending():
                waiting.answer(code)
                self.end.in_progress = False


def put(
    worker: Worker, row: Service, fd: int, addresses: ConnectionAddresses, client: TrappedProgram | None = None
) -> None:
    """Put the server's socket into a listener's queue, now or when there is space. The caller keeps `fd`.

    If the listener closes first, the connection of a `client` goes to another instance.
    """
    try:
        answers.send_carrier(handoff.open_carrier(row.listener), fd, addresses)
    except BlockingIOError:
        _deliver_later(worker, row, os.dup(fd), addresses, client)
    except CLOSED:
        if client is not None and (other := replacement(worker, client, row, addresses)):
            put(worker, other, fd, addresses, client)
    except OSError:
        pass  # the listener has just closed, so the client sees the connection end immediately


def _deliver_later(
    worker: Worker,
    row: Service,
    fd: int,
    addresses: ConnectionAddresses,
    client: TrappedProgram | None,
    then: Callable[[], None] = lambda: None,
) -> None:
    """Take ownership of the server's socket, and put it into the listener's queue when there is space.

    `then` is called when it no longer waits for this listener.
    """

    def retry() -> None:
        try:
            carrier = None if _has_given_up(fd) else handoff.open_carrier(row.listener)
        except BlockingIOError:
            _deliver_later(worker, row, fd, addresses, client, then)
            return
        except OSError:  # the listener has closed; without another, the client sees a reset or an end of file
            carrier = None
            put(worker, row, fd, addresses, client)
        try:
            if carrier is None:
                return
            answers.send_carrier(carrier, fd, addresses)
        finally:
            os.close(fd)
            then()

    if addresses.kind == TCP:
        reset_on_close(view(fd))  # as in the queue itself (`handoff.send`)
    worker.backlog_waiters.retain(row, fd, addresses, retry)


def _has_given_up(fd: int) -> bool:
    """Return whether the client has closed without sending. The kernel would never have connected such a client."""
    try:
        return not view(fd).recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
    except BlockingIOError:
        return False
    except OSError:
        return True
