"""To another host: a socket of this host's network takes the place of the caller's, and the program's data goes
straight to the host of the instance, after a header that says who calls (`appswitch.header`).
"""

from __future__ import annotations

import _socket
import errno
import fcntl
import os
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from itertools import chain, islice
from socket import IPPROTO_TCP, SOCK_STREAM

from appswitch.linux import namespace, procfs
from appswitch.linux.seccomp import Call
from appswitch.linux.timers import Timer
from appswitch.linux.view import view
from appswitch.model.policy.party import Party
from appswitch.model.routing.decision import Reach
from appswitch.model.service import Service
from appswitch.peer.dialer import CONNECT_TIMEOUT, State
from appswitch.peer.handoff import Note
from appswitch.peer.tcp import has_failed, is_under_way
from appswitch.table.ends import REMOTE, End
from appswitch.trap.handshakes import Handshake
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, as_int, cookie_of
from appswitch.trap.remote_connect import Address, RemoteConnect
from appswitch.trap.socket_finder import SocketFinder
from appswitch.trap.sockets import copy_to_remote
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.transports.background import BackgroundConnect
from appswitch.trap.transports.detached import DetachedConnect
from appswitch.trap.transports.egress import CONNECTED, confirm
from appswitch.trap.waiting_calls import WaitingCall, deadline_of
from appswitch.trap.worker import Worker

_FASTOPEN_NO_COOKIE = 34
#: Seconds that getsockopt(SO_ERROR) may wait for the next instance. That covers a LAN, and stalls no event loop.
FAILOVER_GRACE = 0.005
#: Further endpoints of a ClusterIP that one socket may fail over to.
MAX_FALLBACKS = 3


def join(attempt: Attempt, rows: Sequence[Service], note: Note) -> None:
    """Connect to the first of these instances that can be had; Failure with the error of the last if none can now."""
    worker, program, call = attempt.worker, attempt.program, attempt.call
    client, server = (note.client, note.client_port), (note.server, note.server_port)
    party = worker.table.policy.access().party(program.identity)
    if attempt.cluster_ip is None:
        trial = RemoteConnect(worker.hosts, worker.counters, attempt.family, rows, client, server, party.tags, party)
    else:
        targets = dict.fromkeys(rows, server) | _fallback_targets(attempt)
        trial = _EndpointsConnect(worker, attempt.family, targets, client, party)
    trial.recorder = attempt.recorder("remote")
    begun, attempt.started_remote = attempt.started_remote, None
    with closing(begun[0] if begun else _socket.socket(trial.family, SOCK_STREAM | socket.SOCK_CLOEXEC, 0)) as new:
        nonblocking = attempt.copy_settings(new)
        options = attempt.options()
        if begun:
            trial.take_over(begun[1])
            failed = bool(trial.check(new))
        else:
            if program.identity.uid != os.geteuid():
                os.fchown(new.fileno(), program.identity.uid, -1)  # for rules that go by a socket's user
            copy_to_remote(options, new)
            new.setsockopt(IPPROTO_TCP, _FASTOPEN_NO_COOKIE, 1)
            failed = trial.start(new) is State.FAILED
        if failed:
            attempt.restore_options(options)
            raise Failure(trial.code)
        if trial.unsent:
            attempt.restore_options(options)
            _BackgroundDial(BackgroundConnect.begin(attempt, note), trial, _copy(trial, new))
            return
        end = _give(attempt, trial, new, note, nonblocking)
        follow(worker, program, call, trial, new, end, nonblocking=nonblocking)


def _fallback_targets(attempt: Attempt) -> dict[Service, Address]:
    """The instances of a ClusterIP's next endpoints that can be reached directly, each with its endpoint."""
    upcoming = list(islice(attempt.fallbacks, MAX_FALLBACKS))
    attempt.fallbacks = chain(upcoming, attempt.fallbacks)
    return {
        row: (address, port)
        for address, port, decision in upcoming
        if type(decision) is Reach and decision.source == attempt.reach.source  # not Audited: none would be recorded
        for row in decision.instances
    }


class _EndpointsConnect(RemoteConnect):
    """For a ClusterIP, whose instances each have an address of their own."""

    def __init__(
        self, worker: Worker, family: int, targets: dict[Service, Address], client: Address, party: Party
    ) -> None:
        rows = list(targets)
        super().__init__(worker.hosts, worker.counters, family, rows, client, targets[rows[0]], party.tags, party)
        self._targets = targets

    def _open(self) -> bool:
        self.target = self._targets[self.row]
        return super()._open()


def dial(
    connect: DetachedConnect, reach: Reach, port: int, rows: Sequence[Service], began: int, transport: str = "remote"
) -> None:
    """As `join`, for a connect() that runs in the background already."""
    worker, end, server = connect.worker, connect.end, (reach.destination, port)
    party = worker.table.policy.access().party(connect.program.identity)
    trial = RemoteConnect(worker.hosts, worker.counters, end.family, rows, end.local, server, party.tags, party)
    trial.recorder = partial(worker.flows.ended, end.program, reach, transport, began)
    try:
        sock = connect.new_socket(trial.family)
    except OSError:
        connect.fail(errno.ENOBUFS)
        return
    sock.setsockopt(IPPROTO_TCP, _FASTOPEN_NO_COOKIE, 1)
    trial.start(sock)
    _BackgroundDial(connect, trial, sock)


def follow(
    worker: Worker,
    program: TrappedProgram,
    call: Call,
    trial: RemoteConnect,
    sock: _socket.socket,
    end: End,
    *,
    nonblocking: bool,
) -> None:
    """The program has the socket: answer the call or park it, and keep an eye on the connection if need be."""
    if (trial.more or (nonblocking and trial.should_sample())) and is_under_way(sock):
        worker.remote_connects.add(end.cookie, trial, SocketFinder.of_call(program, call, sock).copy)
    if nonblocking:
        trial.record(0)  # nobody looks at it again, as a rule
        program.fail(call, errno.EINPROGRESS)
    else:
        _wait_or_answer(worker, program, call, trial, sock, end)


def resumed(
    worker: Worker, program: TrappedProgram, reach: Reach, rows: Sequence[Service], end: End, began: int, started: float
) -> RemoteConnect:
    """For a connect to the first of `rows` that the compiled core has begun."""
    party = worker.table.policy.access().party(program.identity)
    trial = RemoteConnect(worker.hosts, worker.counters, end.family, rows, end.local, end.peer, party.tags, party)
    trial.recorder = partial(worker.flows.ended, program.number, reach, "remote", began)
    trial.resume(rows[0], started)
    return trial


def take_over(worker: Worker, handshake: Handshake) -> None:
    """Continue as if `follow` had been called when it began."""
    program, waiter = handshake.program, handshake.waiter
    if worker.programs.get(program.number) is not program:
        return
    if waiter is None or not waiter.is_pending():
        _track(worker, handshake)
        return

    def wait_again(worker: Worker, program: TrappedProgram, call: Call) -> None:
        _wait_for_answer(worker, program, call, _track(worker, handshake), view(handshake.fd), handshake.end)

    waiter.resume(partial(worker.handle, wait_again, program, handshake.call))


def _track(worker: Worker, handshake: Handshake) -> RemoteConnect:
    program, call, end = handshake.program, handshake.call, handshake.end
    trial = resumed(worker, program, handshake.reach, handshake.rows, end, handshake.began, handshake.started)
    if handshake.waiter is None:
        trial.mark_recorded(0)
    if trial.more:
        own = procfs.network_namespace(handshake.process) or namespace.of_socket(program.diag.fileno())
        holder = SocketFinder(own, handshake.inode, *((pid, as_int(call.a0)) for pid in (handshake.process, call.tid)))
        worker.remote_connects.add(end.cookie, trial, holder.copy)
    return trial


def _give(attempt: Attempt, trial: RemoteConnect, new: _socket.socket, note: Note, nonblocking: bool) -> End:
    """Put the socket into the caller; from now on the program may send."""
    # Known before the program has it: should this worker die in between, the call is made again and finds it.
    end = attempt.register_end(cookie_of(new), REMOTE, note._replace(kind=REMOTE), {}, in_progress=False)
    if trial.set_nonblocking and not nonblocking:
        fcntl.fcntl(new.fileno(), fcntl.F_SETFL, 0)
    try:
        attempt.exchange(new)
    except BaseException:
        attempt.worker.ends.forget(end.cookie)
        raise
    trial.handed_over = True
    attempt.worker.counters.add("remote")
    return end


def _wait_or_answer(
    worker: Worker, program: TrappedProgram, call: Call, trial: RemoteConnect, sock: _socket.socket, end: End
) -> None:
    if is_under_way(sock):
        _wait_for_answer(worker, program, call, trial, sock, end)
    else:
        worker.remote_connects.forget(end.cookie)
        _answer(program, call, trial, sock, end)


def _wait_for_answer(
    worker: Worker, program: TrappedProgram, call: Call, trial: RemoteConnect, sock: _socket.socket, end: End
) -> None:
    def done(code: int, ours: _socket.socket) -> None:
        if code:
            program.fail(call, code)
        else:
            _answer(program, call, trial, ours, end)

    waiting = _wait(worker, program, call, trial, sock, done)
    waiting.until(deadline_of(sock, socket.SO_SNDTIMEO), errno.EINPROGRESS)  # the connection goes on without it


def _answer(program: TrappedProgram, call: Call, trial: RemoteConnect, sock: _socket.socket, end: End) -> None:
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
    program: TrappedProgram,
    call: Call,
    trial: RemoteConnect,
    sock: _socket.socket,
    done: Callable[[int, _socket.socket], None],
) -> WaitingCall:
    """Park a call until a connect on a socket that the program has comes to an end. `done` gets the errno and a copy
    of the socket. When the call is interrupted, the outcome is for whoever asks next.
    """
    ours = _copy(trial, sock)
    waiting = trial.waiting = worker.pending.park(program, call)
    outcome: int | None = None

    def look() -> None:
        nonlocal outcome
        outcome = trial.check(ours)
        if outcome is not None:
            worker.remote_connects.forget(cookie_of(ours))
            with closing(ours), waiting:
                done(outcome, ours)

    waiting.at_end(lambda: ours.close() if outcome is None else None)
    waiting.watch(ours.fileno(), look, CONNECTED)
    _look_when_silent(worker, trial, look, lambda: trial.more and waiting.is_pending())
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
        worker.events.call_at(trial.started_at + CONNECT_TIMEOUT, tick)


class _BackgroundDial:
    """For a header that must go out before the program can send. Owns `sock`, on which `trial` has begun."""

    def __init__(self, connect: DetachedConnect, trial: RemoteConnect, sock: _socket.socket) -> None:
        self._connect, self._trial, self._sock, self._events = connect, trial, sock, connect.worker.events
        self._handle = self._events.watch(sock.fileno(), lambda _: self._look(), CONNECTED)
        self._timer = Timer(self._events, self._look)
        connect.abort = self._give_up
        self._look()

    def _look(self) -> None:
        outcome = self._trial.check(self._sock)
        if outcome is None:
            if self._trial.more:
                self._timer.start(self._trial.deadline - time.monotonic())
            return
        self._stop()
        if outcome:
            self._sock.close()
            self._connect.fail(outcome)
        else:
            self._connect.worker.counters.add("remote")
            self._connect.succeed(self._sock)

    def _give_up(self) -> None:
        self._trial.record(errno.ETIMEDOUT)
        self._stop()
        self._sock.close()

    def _stop(self) -> None:
        self._timer.cancel()
        self._events.unwatch(self._sock, self._handle)


# what a program asks of a socket that it has --------------------------------------------------------------


def answer_error(
    worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed, answer: Callable[[int], None]
) -> bool:
    """Answer getsockopt(SO_ERROR): an instance that failed is passed over before the program hears of it.

    If the next one needs more than FAILOVER_GRACE, the answer is 0, and the program's first read or write waits for
    the outcome. Returns False when the kernel's own answer is right.
    """
    cookie = cookie_of(sock)
    trial = worker.remote_connects.get(cookie)
    if trial is None or not trial.is_unattended():
        return False

    def done(code: int, _: object = None) -> None:
        worker.handle(lambda *_: answer(code), program, call)

    def too_slow(*_: object) -> None:
        trial.promised = True
        if trial.more:
            _move_to_background(worker, program, call, cookie, trial)
        answer(0)

    ours = _copy(trial, sock)
    code = trial.code
    try:
        if trial.state is not State.FAILED:
            if not (trial.attempts > 1 if is_under_way(ours) else has_failed(ours) and trial.more):
                _see(worker, cookie, ours, trial)  # it asks too early, or hears the truth
                return False
            outcome = trial.check(ours)
            if outcome is None:
                waiting = _wait(worker, program, call, trial, ours, done)
                waiting.until(time.monotonic() + FAILOVER_GRACE, partial(worker.handle, too_slow, program, call))
                return True
            code = outcome
    finally:
        ours.close()
    worker.remote_connects.forget(cookie)
    answer(code)
    return True


def _move_to_background(worker: Worker, program: TrappedProgram, call: Call, cookie: int, trial: RemoteConnect) -> None:
    """The program is about to use its socket, and would see the errors of further failovers on it."""
    with Attempt(worker, program, call, program.borrow(call, call.a0)) as attempt:
        if attempt.examine() and attempt.cookie == cookie and (end := attempt.previous_end) is not None:
            connect = BackgroundConnect.install(attempt, Note(REMOTE, *end.local, *end.peer))
            connect.promised = True
            worker.remote_connects.forget(cookie)
            _BackgroundDial(connect, trial, _copy(trial, attempt.sock))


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


def connect_again(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed, end: End) -> bool:
    """Answer another connect() on a socket that was put in; False when there is nothing left to be tried on it."""
    trial = worker.remote_connects.get(end.cookie)
    if trial is None:
        return False
    if not trial.is_unattended():
        raise Failure(errno.EALREADY)
    ours = _copy(trial, sock)
    try:
        if trial.state is not State.FAILED and not is_under_way(ours) and not (has_failed(ours) and trial.more):
            _see(worker, end.cookie, ours, trial)
            return False
        outcome = trial.check(ours)
        if outcome:
            worker.remote_connects.forget(end.cookie)
            raise Failure(outcome)
        if outcome is None and fcntl.fcntl(ours.fileno(), fcntl.F_GETFL) & os.O_NONBLOCK:
            raise Failure(errno.EALREADY)
        _wait_or_answer(worker, program, call, trial, ours, end)
        return True
    finally:
        ours.close()
