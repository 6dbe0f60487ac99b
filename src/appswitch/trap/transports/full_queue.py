"""Handles a trapped connect() to a server whose accept queue is full. As in the kernel, it waits for space.

A connection is queued by a *carrier*, a Unix connection to the listener that passes the server's socket and a `Note`
with the virtual addresses. Of a socket pair, `ours` goes to the client and `theirs` to the server.
"""

from __future__ import annotations

import errno
import os
import select
import socket
from collections.abc import Callable
from socket import SOL_SOCKET

from appswitch.linux.seccomp import Call
from appswitch.linux.view import view
from appswitch.model.service import Service
from appswitch.peer import handoff
from appswitch.peer.handoff import Note
from appswitch.table.ends import UNIX, End
from appswitch.trap.program import Borrowed, TrappedProgram, cookie_of
from appswitch.trap.socket_finder import SocketFinder
from appswitch.trap.transports import tcp, unix
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.waiting_calls import WaitingCall, deadline_of
from appswitch.trap.worker import Worker


def wait(attempt: Attempt, row: Service, note: Note, retry: Callable[[], None]) -> None:
    """Give the caller a Unix socket that looks like it is connecting, and leave the call blocked or answer EINPROGRESS.

    If it must stay TCP, a non-blocking connect() succeeds while its connection waits; `retry` restarts a blocking one.
    """
    worker = attempt.worker
    nonblocking = bool(attempt.describe() & os.O_NONBLOCK)
    if unix.is_possible(attempt, row.transport):
        ours, theirs = _connecting_pair()
        try:
            worker.buffers.apply(theirs)
            attempt.copy_settings(ours)
            options = attempt.options()
            if attempt.swap(ours):
                end = attempt.register_end(cookie_of(ours), UNIX, note, options, in_progress=True, connected=False)
                finder = SocketFinder.of_call(attempt.program, attempt.call, ours)
                waiting = QueuedConnect(worker, row, note, end, theirs, finder, attempt.recorder("unix"))
                if nonblocking:
                    attempt.program.fail(attempt.call, errno.EINPROGRESS)
                else:
                    waiting.park(attempt.program, attempt.call, ours)
                return
        except BaseException:
            theirs.close()
            raise
        finally:
            ours.close()
        theirs.close()  # another process also has the socket
    if nonblocking or not attempt.program.generator.valid(attempt.call):
        tcp.connect(attempt, _DeferredDelivery(worker, row), note)
    else:
        _retry_later(attempt, row, retry)


def _retry_later(attempt: Attempt, row: Service, retry: Callable[[], None]) -> None:
    waiting = attempt.worker.pending.park(attempt.program, attempt.call)
    waiting.until(deadline_of(attempt.sock, socket.SO_SNDTIMEO), errno.EINPROGRESS)
    attempt.worker.backlog_waiters.wait(row.cookie, lambda: waiting.resume(retry))


def _connecting_pair() -> tuple[socket.socket, socket.socket]:
    """Return a Unix pair whose first end polls like a connecting TCP socket: neither readable nor writable."""
    ours, theirs = socket.socketpair()
    ours.setsockopt(SOL_SOCKET, socket.SO_SNDBUF, 0)
    try:
        while True:
            ours.send(bytes(256), socket.MSG_DONTWAIT)
    except BlockingIOError:
        return ours, theirs


class QueuedConnect:
    """A connect() over a Unix pair that waits for queue space, with or without a blocked call."""

    def __init__(
        self,
        worker: Worker,
        row: Service,
        note: Note,
        end: End,
        theirs: socket.socket,
        finder: SocketFinder,
        record: Callable[[Service, int], None],
    ) -> None:
        self._worker = worker
        self._row = row
        self._note = note
        self._end = end
        self._theirs = theirs
        self._finder = finder
        self._record = record
        self._waiting: list[WaitingCall] = []
        worker.connecting[end.cookie] = self
        worker.ends.note_closed(end.cookie)  # if the worker dies, the connection must count as closed
        worker.backlog_waiters.hold(row, theirs.fileno(), note, self._retry)

    def park(self, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
        """Park a blocking connect() on this socket until the outcome is known."""
        waiting = self._worker.pending.park(program, call)
        waiting.until(deadline_of(sock, socket.SO_SNDTIMEO), errno.EINPROGRESS)
        waiting.at_end(lambda: self._waiting.remove(waiting))
        self._waiting.append(waiting)

    def _retry(self) -> None:
        if handoff.poll_now(self._theirs.fileno()) & select.POLLHUP:  # closed, or cut by a new policy
            self._finish(errno.ECONNABORTED)
            return
        ours = self._finder.copy()
        if ours < 0:
            self._finish(errno.ECONNABORTED)
            return
        with socket.socket(fileno=ours) as client:
            try:
                carrier = handoff.open_carrier(self._row.listener)
            except BlockingIOError:
                self._worker.backlog_waiters.hold(self._row, self._theirs.fileno(), self._note, self._retry)
                return
            except OSError:
                self._finish(errno.ECONNREFUSED)  # poll() reports an error and a hang-up
                return
            try:
                while self._theirs.recv(1 << 16, socket.MSG_DONTWAIT):  # discard the filler of `_connecting_pair`
                    pass
            except BlockingIOError:
                pass
            self._worker.buffers.apply(client)
        handoff.send(carrier, self._theirs.fileno(), self._note)
        self._worker.counters.add("unix")
        self._finish(0)
        self._worker.backlog_waiters.wake_one(self._row.cookie)

    def _finish(self, code: int) -> None:
        self._record(self._row, code)
        del self._worker.connecting[self._end.cookie]
        self._theirs.close()
        self._end.closed = bool(code)
        self._worker.ends.note_closed(self._end.cookie, bool(code))
        for waiting in self._waiting.copy():
            if waiting.answer(code):
                self._end.in_progress = False


def put(worker: Worker, row: Service, end: int, note: Note) -> None:
    """Put the server's socket into a listener's queue, now or when there is space. The caller keeps `end`."""
    try:
        handoff.send(handoff.open_carrier(row.listener), end, note)
    except BlockingIOError:
        _DeferredDelivery(worker, row)(end, note)
    except OSError:
        pass  # the listener has just closed, so the client sees the connection end immediately


class _DeferredDelivery:
    def __init__(self, worker: Worker, row: Service) -> None:
        self._worker = worker
        self._row = row

    def __call__(self, end: int, note: Note) -> None:
        self._wait_for_space(os.dup(end), note)

    def _wait_for_space(self, copy: int, note: Note) -> None:
        self._worker.backlog_waiters.hold(self._row, copy, note, lambda: self._retry(copy, note))

    def _retry(self, copy: int, note: Note) -> None:
        if _has_given_up(copy):
            os.close(copy)
            return
        try:
            carrier = handoff.open_carrier(self._row.listener)
        except BlockingIOError:
            self._wait_for_space(copy, note)
            return
        except OSError:
            os.close(copy)  # the listener has closed, so the client sees a reset or an end of file
            return
        try:
            handoff.send(carrier, copy, note)
        finally:
            os.close(copy)
        self._worker.backlog_waiters.wake_one(self._row.cookie)


def _has_given_up(end: int) -> bool:
    """Return whether the client has closed without sending. The kernel would never have connected such a client."""
    try:
        return not view(end).recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
    except BlockingIOError:
        return False
    except OSError:
        return True
