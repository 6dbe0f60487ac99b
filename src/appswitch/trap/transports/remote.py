"""To another host: a socket of this host's network takes the place of the caller's, and the program's data goes
straight to the host of the instance, after a header that says who calls (`appswitch.header`).
"""

from __future__ import annotations

import _socket
import errno
import fcntl
import math
import os
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from socket import IPPROTO_IPV6, IPPROTO_TCP, SOCK_STREAM

from appswitch.linux.seccomp import Call
from appswitch.linux.view import release
from appswitch.model.service import Service
from appswitch.peer.dialer import CONNECT_TIMEOUT, State
from appswitch.peer.handoff import Note
from appswitch.peer.tcp import has_failed, is_under_way
from appswitch.table.ends import REMOTE, End, Options
from appswitch.trap.program import Borrowed, Failure, Program, cookie_of
from appswitch.trap.remote_connect import RemoteConnect
from appswitch.trap.sockets import set_again
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.transports.egress import CONNECTED, confirm
from appswitch.trap.transports.full_queue import Holder
from appswitch.trap.waiting_calls import WaitingCall, deadline_of
from appswitch.trap.worker import Worker

_FASTOPEN_NO_COOKIE = 34
#: Options of the program's that must not be on while the switch connects: the first would hold the SYN back until
#: the program sends, the second would bar an IPv6 socket from a host that is reached by IPv4.
_NOT_SET = {(IPPROTO_TCP, 30), (IPPROTO_IPV6, socket.IPV6_V6ONLY)}
#: Seconds that a non-blocking connect() may be kept waiting where it must be (see _Held).
_HELD_MOST = 3.0


def join(attempt: Attempt, rows: Sequence[Service], note: Note) -> None:
    """Connect to the first of these instances that can be had; Failure with the error of the last if none can now."""
    worker, program, call = attempt.worker, attempt.program, attempt.call
    held = worker.held.get(attempt.cookie)
    if isinstance(held, _Held) and held.again(attempt, note):
        return
    client, server = (note.client, note.client_port), (note.server, note.server_port)
    party = worker.table.policy.access().party(program.identity)
    trial = RemoteConnect(worker.hosts, worker.counters, attempt.family, rows, client, server, party.tags, party)
    trial.recorder = attempt.recorder("remote")
    begun, attempt.begun = attempt.begun, None
    with closing(begun[0] if begun else _socket.socket(trial.family, SOCK_STREAM | socket.SOCK_CLOEXEC, 0)) as new:
        nonblocking = attempt.dress(new)
        options = attempt.options()
        if begun:
            trial.take_over(begun[1])
            failed = bool(trial.look(new))
        else:
            if program.identity.uid != os.geteuid():
                os.fchown(new.fileno(), program.identity.uid, -1)  # for rules that go by a socket's user
            carry(options, new)
            new.setsockopt(IPPROTO_TCP, _FASTOPEN_NO_COOKIE, 1)
            failed = trial.start(new) is State.FAILED
        if failed:
            attempt.keep_options(options)
            raise Failure(trial.code)
        if trial.unsent:
            attempt.keep_options(options)
            _Held(attempt, trial, new, note, nonblocking)
            return
        end = _give(attempt, trial, new, note, nonblocking)
        follow(worker, program, call, trial, new, end, nonblocking=nonblocking)


def carry(options: Options, new: _socket.socket) -> None:
    """Set a program's options on the host's socket."""
    set_again(new, {key: value for key, value in options.items() if key not in _NOT_SET})


def follow(
    worker: Worker,
    program: Program,
    call: Call,
    trial: RemoteConnect,
    sock: _socket.socket,
    end: End,
    *,
    nonblocking: bool,
) -> None:
    """The program has the socket: answer the call or park it, and keep an eye on the connection if need be."""
    if (trial.more or (nonblocking and trial.to_be_looked_at())) and is_under_way(sock):
        worker.remote_connects.add(end.cookie, trial, Holder(program, call, sock).copy)
    if nonblocking:
        trial.record(0)  # nobody looks at it again, as a rule
        program.fail(call, errno.EINPROGRESS)
    else:
        _wait_or_answer(worker, program, call, trial, sock, end)


def _give(attempt: Attempt, trial: RemoteConnect, new: _socket.socket, note: Note, nonblocking: bool) -> End:
    """Put the socket into the caller; from now on the program may send."""
    # Known before the program has it: should this worker die in between, the call is made again and finds it.
    end = attempt.remember(cookie_of(new), REMOTE, note._replace(kind=REMOTE), {}, in_progress=False)
    if trial.set_nonblocking and not nonblocking:
        fcntl.fcntl(new.fileno(), fcntl.F_SETFL, 0)
    try:
        attempt.exchange(new)
    except BaseException:
        attempt.worker.ends.forget(end.cookie)
        raise
    trial.given = True
    attempt.worker.counters.add("remote")
    return end


def _wait_or_answer(
    worker: Worker, program: Program, call: Call, trial: RemoteConnect, sock: _socket.socket, end: End
) -> None:
    if is_under_way(sock):

        def done(code: int, ours: _socket.socket) -> None:
            if code:
                program.fail(call, code)
            else:
                _answer(program, call, trial, ours, end)

        waiting = _wait(worker, program, call, trial, sock, done, bounded=False)
        waiting.until(deadline_of(sock, socket.SO_SNDTIMEO), errno.EINPROGRESS)  # the connection goes on without it
    else:
        worker.remote_connects.forget(end.cookie)
        _answer(program, call, trial, sock, end)


def _answer(program: Program, call: Call, trial: RemoteConnect, sock: _socket.socket, end: End) -> None:
    """The connect() has succeeded, unless its other end has reset it again; `sock` is not needed any more."""
    code = confirm(sock)
    trial.record(code)
    sock.close()  # while the program still waits
    if code:
        program.fail(call, code)
    elif not program.reply(call):
        end.in_progress = True  # the call was cancelled; when it is made again it gets its 0


def _wait(
    worker: Worker,
    program: Program,
    call: Call,
    trial: RemoteConnect,
    sock: _socket.socket,
    done: Callable[[int, _socket.socket], None],
    *,
    bounded: bool,
) -> WaitingCall:
    """Park a call until a connect on a socket that the program has comes to an end. `done` gets the errno and a copy
    of the socket. When the call is interrupted, the outcome is for whoever asks next. `bounded`: RemoteConnect.look.
    """
    ours = _copy(trial, sock)
    waiting = trial.waiting = worker.park(program, call)
    outcome: int | None = None

    def look() -> None:
        nonlocal outcome
        outcome = trial.look(ours, bounded=bounded)
        if outcome is not None:
            worker.remote_connects.forget(cookie_of(ours))
            with closing(ours), waiting:
                done(outcome, ours)

    waiting.at_end(lambda: ours.close() if outcome is None else None)
    waiting.watch(ours.fileno(), look, CONNECTED)
    _look_when_silent(worker, trial, look, lambda: (trial.more or bounded) and waiting.is_made())
    return waiting


def _look_when_silent(
    worker: Worker, trial: RemoteConnect, look: Callable[[], None], wanted: Callable[[], bool]
) -> None:
    """Look whenever an instance has had its time, for as long as that is wanted."""

    def tick() -> None:
        if wanted():
            look()
            _look_when_silent(worker, trial, look, wanted)

    if wanted():
        worker.events.call_at(trial.began + CONNECT_TIMEOUT, tick)


class _Held:
    """A connect() whose header must go out before the program can send: it gets the socket only then.

    So even a non-blocking connect() waits: for a round trip as a rule, for 3 s at most. When the call is cancelled
    and not made again, the connection is given up.
    """

    def __init__(
        self, attempt: Attempt, trial: RemoteConnect, new: _socket.socket, note: Note, nonblocking: bool
    ) -> None:
        self._trial = trial
        self._note = note
        self._nonblocking = nonblocking
        worker = self._worker = attempt.worker
        self._sock = _copy(trial, new)
        self._attempt = attempt.detach()
        worker.held[attempt.cookie] = self
        self._handle = worker.events.watch(self._sock.fileno(), lambda _: self._look(), CONNECTED)
        # The connection's deadline: it holds for all calls that ask for it, and when none does any more.
        deadline = time.monotonic() + _HELD_MOST if nonblocking else deadline_of(new, socket.SO_SNDTIMEO)
        self._timer = worker.events.call_at(deadline, self._expire) if deadline < math.inf else -1
        self._park()

    def _park(self) -> None:
        waiting = self._waiting = self._worker.park(self._attempt.program, self._attempt.call)
        _look_when_silent(self._worker, self._trial, self._look, lambda: self._trial.more and waiting.is_made())

    def again(self, attempt: Attempt, note: Note) -> bool:
        """The call was cancelled and is made again: it goes on waiting. False when it goes elsewhere.

        Failure EALREADY when it was not cancelled: another thread makes it.
        """
        if self._waiting.is_made():
            raise Failure(errno.EALREADY)
        if (note.server, note.server_port) != self._trial.target:
            self._end()
            return False
        self._attempt.call, self._attempt.number = attempt.call, attempt.number
        self._park()
        return True

    def _look(self) -> None:
        if not self._waiting.is_made():
            if not is_under_way(self._sock):
                self._end()  # nobody to give it to
            return
        outcome = self._trial.look(self._sock)
        if outcome:
            self._end()
            self._waiting.answer(outcome)
        elif outcome == 0:
            self._stop()
            with self._attempt as attempt, closing(self._sock), self._waiting:
                self._worker.handle(lambda *_: self._hand_over(), attempt.program, attempt.call)

    def _hand_over(self) -> None:
        attempt = self._attempt
        there = attempt.program.borrow(attempt.call, attempt.number)
        try:
            if cookie_of(there) != attempt.cookie:
                raise Failure(errno.EBADF)  # another thread has put something else there
        finally:
            release(there)
        end = _give(attempt, self._trial, self._sock, self._note, self._nonblocking)
        _answer(attempt.program, attempt.call, self._trial, self._sock, end)

    def _expire(self) -> None:
        self._trial.record(errno.ETIMEDOUT)
        self._end()
        self._waiting.answer(errno.ETIMEDOUT if self._nonblocking else errno.EINPROGRESS)

    def _end(self) -> None:
        """Give it up."""
        with self._attempt, closing(self._sock):
            self._stop()

    def _stop(self) -> None:
        del self._worker.held[self._attempt.cookie]
        self._worker.events.cancel(self._timer)
        self._worker.events.unwatch(self._sock, self._handle)


# what a program asks of a socket that it has --------------------------------------------------------------


def answer_error(worker: Worker, program: Program, call: Call, sock: Borrowed, answer: Callable[[int], None]) -> bool:
    """Answer getsockopt(SO_ERROR): an instance that failed is passed over before the program hears of it.

    Then the call waits for the next one, for a bounded time. False when the kernel's own answer is right.
    """
    cookie = cookie_of(sock)
    trial = worker.remote_connects.get(cookie)
    if trial is None or not trial.is_free():
        return False

    def done(code: int, _: _socket.socket) -> None:
        worker.handle(lambda *_: answer(code), program, call)

    ours = _copy(trial, sock)
    code = trial.code
    try:
        if trial.state is not State.FAILED:
            if not (trial.attempts > 1 if is_under_way(ours) else has_failed(ours) and trial.more):
                _see(worker, cookie, ours, trial)  # it asks too early, or hears the truth
                return False
            outcome = trial.look(ours)
            if outcome is None:
                _wait(worker, program, call, trial, ours, done, bounded=True)
                return True
            code = outcome
    finally:
        ours.close()
    worker.remote_connects.forget(cookie)
    answer(code)
    return True


def _copy(trial: RemoteConnect, sock: _socket.socket) -> _socket.socket:
    return _socket.socket(trial.family, SOCK_STREAM, 0, os.dup(sock.fileno()))


def _see(worker: Worker, cookie: int, sock: _socket.socket, trial: RemoteConnect) -> None:
    """Nothing is left to be done about a trial that has ended."""
    if is_under_way(sock):
        return
    worker.remote_connects.forget(cookie)
    if not has_failed(sock):
        try:
            trial.established(sock)
        except OSError:
            pass  # the program will see


def connect_again(worker: Worker, program: Program, call: Call, sock: Borrowed, end: End) -> bool:
    """Answer another connect() on a socket that was put in; False when there is nothing left to be tried on it."""
    trial = worker.remote_connects.get(end.cookie)
    if trial is None:
        return False
    if not trial.is_free():
        raise Failure(errno.EALREADY)
    ours = _copy(trial, sock)
    try:
        if trial.state is not State.FAILED and not is_under_way(ours) and not (has_failed(ours) and trial.more):
            _see(worker, end.cookie, ours, trial)
            return False
        outcome = trial.look(ours)
        if outcome:
            worker.remote_connects.forget(end.cookie)
            raise Failure(outcome)
        if outcome is None and fcntl.fcntl(ours.fileno(), fcntl.F_GETFL) & os.O_NONBLOCK:
            raise Failure(errno.EALREADY)
        _wait_or_answer(worker, program, call, trial, ours, end)
        return True
    finally:
        ours.close()
