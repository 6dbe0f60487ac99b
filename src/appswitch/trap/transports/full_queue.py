"""A server's accept queue is full: as natively, the connection waits until there is room (listen(2))."""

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


def wait(attempt: Attempt, row: Service, note: Note, again: Callable[[], None]) -> None:
    """Put a connecting end into the caller; park a blocking connect(), let a non-blocking one be in progress.

    Where the socket must stay TCP a non-blocking connect() succeeds at once and its connection waits, and a
    blocking one is made `again` from the start.
    """
    worker = attempt.worker
    nonblocking = bool(attempt.describe() & os.O_NONBLOCK)
    if unix.fits(attempt, row.transport):
        ours, theirs = _connecting_pair()
        try:
            worker.buffers.apply(theirs)
            attempt.dress(ours)
            options = attempt.options()
            if attempt.swap(ours):
                end = attempt.remember(cookie_of(ours), UNIX, note, options, in_progress=True, connected=False)
                holder = SocketFinder.of_call(attempt.program, attempt.call, ours)
                waiting = InProgress(worker, row, note, end, theirs, holder, attempt.recorder("unix"))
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
        theirs.close()  # another process has the socket too
    if nonblocking or not attempt.program.generator.valid(attempt.call):
        tcp.join(attempt, _Later(worker, row), note)
    else:
        _begin_again(attempt, row, again)


def _begin_again(attempt: Attempt, row: Service, again: Callable[[], None]) -> None:
    waiting = attempt.worker.pending.park(attempt.program, attempt.call)
    waiting.until(deadline_of(attempt.sock, socket.SO_SNDTIMEO), errno.EINPROGRESS)
    attempt.worker.backlog_waiters.wait(row.cookie, lambda: waiting.resume(again))


def _connecting_pair() -> tuple[socket.socket, socket.socket]:
    """A Unix pair whose first end polls as a TCP socket that is connecting: nothing to read, no room to write."""
    ours, theirs = socket.socketpair()
    ours.setsockopt(SOL_SOCKET, socket.SO_SNDBUF, 0)
    try:
        while True:
            ours.send(bytes(256), socket.MSG_DONTWAIT)
    except BlockingIOError:
        return ours, theirs


class InProgress:
    """A connect() that waits for room, whether its call still waits or not."""

    def __init__(
        self,
        worker: Worker,
        row: Service,
        note: Note,
        end: End,
        theirs: socket.socket,
        holder: SocketFinder,
        record: Callable[[Service, int], None],
    ) -> None:
        self._worker = worker
        self._row = row
        self._note = note
        self._end = end
        self._theirs = theirs
        self._holder = holder
        self._record = record
        self._waiting: list[WaitingCall] = []
        worker.connecting[end.cookie] = self
        worker.ends.note_closed(end.cookie)  # our death would be its end
        worker.backlog_waiters.hold(row, theirs.fileno(), note, self._retry)

    def park(self, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
        """Have a blocking connect() on this socket wait for the outcome."""
        waiting = self._worker.pending.park(program, call)
        waiting.until(deadline_of(sock, socket.SO_SNDTIMEO), errno.EINPROGRESS)
        waiting.at_end(lambda: self._waiting.remove(waiting))
        self._waiting.append(waiting)

    def _retry(self) -> None:
        if handoff.poll_now(self._theirs.fileno()) & select.POLLHUP:  # closed, or cut by a new policy
            self._finish(errno.ECONNABORTED)
            return
        ours = self._holder.copy()
        if ours < 0:
            self._finish(errno.ECONNABORTED)
            return
        with socket.socket(fileno=ours) as end:
            try:
                carrier = handoff.open_carrier(self._row.listener)
            except BlockingIOError:
                self._worker.backlog_waiters.hold(self._row, self._theirs.fileno(), self._note, self._retry)
                return
            except OSError:
                self._finish(errno.ECONNREFUSED)  # who polls sees an error and a hang-up
                return
            try:
                while self._theirs.recv(1 << 16, socket.MSG_DONTWAIT):
                    pass
            except BlockingIOError:
                pass
            self._worker.buffers.apply(end)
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
    """Have an end (it stays ours) lie in the server's queue, at the latest when there is room for it."""
    try:
        handoff.send(handoff.open_carrier(row.listener), end, note)
    except BlockingIOError:
        _Later(worker, row)(end, note)
    except OSError:
        pass  # closed in this very moment: the caller sees a connection that ends at once


class _Later:
    """Deliver an end as soon as there is room for it."""

    def __init__(self, worker: Worker, row: Service) -> None:
        self._worker = worker
        self._row = row

    def __call__(self, end: int, note: Note) -> None:
        self._when_room(os.dup(end), note)

    def _when_room(self, copy: int, note: Note) -> None:
        self._worker.backlog_waiters.hold(self._row, copy, note, lambda: self._retry(copy, note))

    def _retry(self, copy: int, note: Note) -> None:
        if _has_given_up(copy):
            os.close(copy)
            return
        try:
            carrier = handoff.open_carrier(self._row.listener)
        except BlockingIOError:
            self._when_room(copy, note)
            return
        except OSError:
            os.close(copy)  # refused after all: the client sees a reset or an end
            return
        try:
            handoff.send(carrier, copy, note)
        finally:
            os.close(copy)
        self._worker.backlog_waiters.wake_one(self._row.cookie)


def _has_given_up(end: int) -> bool:
    """Has the client closed without a word? Natively such a one would never have been connected."""
    try:
        return not view(end).recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
    except BlockingIOError:
        return False
    except OSError:
        return True
