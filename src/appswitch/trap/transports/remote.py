"""Carries out a trapped connect() to a service instance (`row`) on another host.

A socket of this host's network replaces the caller's. It first sends a header with the client's identity, and the
program's data then goes directly to the other host. If an instance fails, a `dialer` connects the same socket to the
next one, even after the program has received it; `dialer.more` says that one is left. A `Reach` is the routing
decision. The *compiled core* is the worker's C fast path, which starts common connects and leaves the difficult ones to
this file.

Few non-blocking clients tolerate seeing the first instance's error. All others have a placeholder until an instance has
answered (`inspection.failover_clients`). `background` has a worked example.
"""

import _socket
import errno
import fcntl
import os
import socket
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import chain, islice
from socket import IPPROTO_TCP, SOCK_STREAM

from appswitch.linux.arch import NR
from appswitch.linux.events.timers import Timer
from appswitch.linux.isolation import namespace
from appswitch.linux.process import procfs
from appswitch.linux.sockets.tcp import data_segments_sent, has_failed, is_connecting
from appswitch.linux.sockets.view import view
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.address import is_loopback
from appswitch.model.policy.party import Party
from appswitch.model.routing.cluster_ip import Choice, Translation, later_choices
from appswitch.model.routing.results import Reach
from appswitch.model.service import Service
from appswitch.peer.dialer import CONNECT_TIMEOUT, State
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.peer.hosts import Peer
from appswitch.table.connections.ends import REMOTE, SocketRecord
from appswitch.trap.answering.waiting_calls import WaitingCall, deadline_of
from appswitch.trap.decisions import EgressPlan
from appswitch.trap.inspection.failover_clients import Client
from appswitch.trap.inspection.socket_finder import SocketFinder
from appswitch.trap.other_hosts.core_placeholders import CorePlaceholder
from appswitch.trap.other_hosts.handshakes import Handshake
from appswitch.trap.other_hosts.remote_connect import Address, RemoteConnect, host_family
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, as_int, cookie_of
from appswitch.trap.sockets import copy_to_remote
from appswitch.trap.transports import egress_plans
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.transports.background import BackgroundConnect, BackgroundState, Connect
from appswitch.trap.transports.detached import DetachedConnect
from appswitch.trap.transports.egress import CONNECTED, confirm
from appswitch.trap.worker import Worker

_FASTOPEN_NO_COOKIE = 34  # linux/tcp.h
#: Seconds that getsockopt(SO_ERROR) may wait for the next instance. That covers a LAN, and stalls no event loop.
FAILOVER_GRACE = 0.005
#: Seconds for which a non-blocking connect() may be parked, so that its client gets the real socket at once.
MAX_PARK_TIME = 0.005
#: After this many parked connects in a row have timed out, none to that host is parked until one is quick again.
MAX_SLOW_HANDSHAKES = 3
#: The maximum number of further ClusterIP endpoints that one socket may fail over to.
MAX_FAILOVERS = 3


def connect_remote(attempt: Attempt, rows: Sequence[Service], addresses: ConnectionAddresses) -> None:
    """Start connecting to these instances in order. Raises Failure with the last errno if all fail immediately."""
    worker, program, call = attempt.worker, attempt.program, attempt.call
    client, server = (addresses.client, addresses.client_port), (addresses.server, addresses.server_port)
    party = worker.table.policy.access().party(program.identity)
    if attempt.cluster_ip is None:
        dialer = RemoteConnect(worker.hosts, worker.counters, attempt.family, rows, client, server, party.tags, party)
    else:
        family = host_family(attempt.family, rows) if attempt.started_remote else socket.AF_INET6
        targets = dict.fromkeys(rows, server) | _failover_targets(_peek_endpoints(attempt), attempt.reach, family)
        dialer = _EndpointsConnect(worker, attempt.family, targets, client, party)
    dialer.recorder = attempt.recorder("remote")
    dialer.called_at = attempt.started_at
    started, attempt.started_remote = attempt.started_remote, None  # the compiled core's socket and unsent header
    with closing(started[0] if started else _socket.socket(dialer.family, SOCK_STREAM | socket.SOCK_CLOEXEC, 0)) as new:
        nonblocking = attempt.copy_settings(new)
        options = attempt.options()
        if started:
            dialer.take_over(started[1])
            failed = bool(dialer.check(new))
        else:
            if program.identity.uid != os.geteuid():
                os.fchown(new.fileno(), program.identity.uid, -1)  # for `ss`, and for routing rules by user
            copy_to_remote(options, new)
            new.setsockopt(IPPROTO_TCP, _FASTOPEN_NO_COOKIE, 1)
            failed = dialer.start(new) is State.FAILED
        if failed:
            attempt.restore_options(options)
            raise Failure(dialer.code)
        may_fail_over = nonblocking and dialer.more and dialer.state is State.CONNECTING
        # The rest of a header must be sent before the program may write.
        if dialer.unsent or (may_fail_over and program.failover_clients.needs_placeholder(_client_of(attempt))):
            attempt.restore_options(options)
            _continue_in_background(attempt, addresses, dialer, _duplicate(dialer, new))
            return
        end = _install(attempt, dialer, new, addresses, nonblocking)
        follow(worker, program, call, dialer, new, end, nonblocking=nonblocking)


def _client_of(attempt: Attempt) -> Client:
    return attempt.program.group(attempt.call.tid), attempt.call.ip


def _continue_in_background(
    attempt: Attempt, addresses: ConnectionAddresses, dialer: RemoteConnect, sock: _socket.socket
) -> None:
    """Give the caller a placeholder while the dialer continues on `sock`, which this function owns."""
    clients, client = attempt.program.failover_clients, _client_of(attempt)
    is_nonblocking_connect = attempt.call.nr == NR.connect and bool(attempt.open_flags() & os.O_NONBLOCK)
    will_ask = not is_nonblocking_connect or clients.reads_error(client)
    peer = attempt.worker.hosts.peer(dialer.row.real[0])
    parks = not will_ask and peer.slow_handshakes < MAX_SLOW_HANDSHAKES
    with ExitStack() as on_failure:
        on_failure.callback(sock.close)
        connect = (
            BackgroundConnect.install(attempt, addresses) if parks else BackgroundConnect.begin(attempt, addresses)
        )
        on_failure.pop_all()
    if is_nonblocking_connect:
        connect.will_ask = will_ask
        connect.on_copied = partial(clients.on_copied, client)
    dial = _BackgroundDial(connect, dialer, sock)
    if parks:
        connect.park_briefly(
            attempt.call, time.monotonic() + MAX_PARK_TIME, partial(_on_park_timeout, connect, dial, peer)
        )
    dial.check()


def _on_park_timeout(connect: BackgroundConnect, dial: _BackgroundDial | None, peer: Peer) -> None:
    if dial is not None and connect.state is BackgroundState.PENDING:
        dial.check()  # the worker may have been too busy to notice the answer
    peer.slow_handshakes = peer.slow_handshakes + 1 if connect.state is BackgroundState.PENDING else 0


def _peek_endpoints(connect: Connect) -> list[Choice]:
    """Return the next few endpoints of a ClusterIP, and leave them in the connect."""
    upcoming = list(islice(connect.next_endpoints, MAX_FAILOVERS))
    connect.next_endpoints = chain(upcoming, connect.next_endpoints)
    return upcoming


def _failover_targets(upcoming: Iterable[Choice], reach: Reach, family: int) -> dict[Service, Address]:
    """Return the next endpoints' instances that a socket of `family` reaches directly, each with its endpoint."""
    return {
        row: (address, port)
        for address, port, decision in upcoming
        if isinstance(decision, Reach) and decision.source == reach.source
        if not any(verdict.audit for verdict in decision.verdicts)  # that would need a record
        for row in decision.instances
        if host_family(family, [row]) == family
    }


class _EndpointsConnect(RemoteConnect):
    """A remote connect whose instances each have their own address, as those of a ClusterIP do."""

    def __init__(
        self, worker: Worker, family: int, targets: dict[Service, Address], client: Address, party: Party
    ) -> None:
        rows = list(targets)
        super().__init__(worker.hosts, worker.counters, family, rows, client, targets[rows[0]], party.tags, party)
        self._targets = targets

    def _open(self) -> bool:
        self.target = self._targets[self.row]
        return super()._open()


def dial(connect: DetachedConnect, reach: Reach, port: int, rows: Sequence[Service]) -> int:
    """Like `connect_remote`, for a detached connect. Return 0, or the last errno if all fail immediately."""
    worker, end = connect.worker, connect.end
    if connect.is_established and is_loopback(end.local[0]) != is_loopback(reach.destination):
        end.local = reach.source, end.local[1]  # other hosts refuse such a pair
    party = worker.table.policy.access().party(connect.program.identity)
    targets = dict.fromkeys(rows, (reach.destination, port))
    targets |= _failover_targets(_peek_endpoints(connect), reach, socket.AF_INET6)
    dialer = _EndpointsConnect(worker, end.family, targets, end.local, party)
    transport = connect.flow_transport or "remote"
    dialer.recorder = partial(worker.flows.ended, end.program, reach, transport, connect.started_at)
    try:
        sock = connect.new_socket(dialer.family)
    except OSError:
        return errno.ENOBUFS
    sock.setsockopt(IPPROTO_TCP, _FASTOPEN_NO_COOKIE, 1)
    if dialer.start(sock) is State.FAILED:
        sock.close()
        return dialer.code
    _BackgroundDial(connect, dialer, sock).check()
    return 0


def follow(
    worker: Worker,
    program: TrappedProgram,
    call: Call,
    dialer: RemoteConnect,
    sock: _socket.socket,
    end: SocketRecord,
    *,
    nonblocking: bool,
) -> None:
    """Answer or park a call whose program has the socket, and track the connect if it may need a failover."""
    is_wanted = dialer.more or (nonblocking and dialer.should_sample())
    # The handshake may have ended since the dialer last looked, even in a refusal.
    if is_wanted and (is_connecting(sock) or (dialer.more and dialer.state is State.CONNECTING)):
        worker.remote_connects.add(end.cookie, dialer, SocketFinder.of_call(program, call, sock).copy)
    if nonblocking:
        dialer.record(0)  # usually the outcome is never checked again
        program.answer(call, errno.EINPROGRESS)
    else:
        _wait_or_answer(worker, program, call, dialer, sock, end)


def resumed(
    worker: Worker,
    program: TrappedProgram,
    reach: Reach,
    rows: Sequence[Service],
    end: SocketRecord,
    started_at: int,
    attempt_started: float,
    translation: Translation | None,
) -> RemoteConnect:
    """Return a dialer for a connect to the first of `rows` that the compiled core has started."""
    party = worker.table.policy.access().party(program.identity)
    if translation is None:
        server = reach.destination, end.peer[1]
        dialer = RemoteConnect(worker.hosts, worker.counters, end.family, rows, end.local, server, party.tags, party)
    else:
        translate, first = translation
        _, endpoint_port = translate.service.endpoints[first]
        targets = dict.fromkeys(rows, (reach.destination, endpoint_port))
        upcoming = islice(later_choices(translation, end.peer, partial(worker.decide, program)), MAX_FAILOVERS)
        targets |= _failover_targets(upcoming, reach, host_family(end.family, rows))
        dialer = _EndpointsConnect(worker, end.family, targets, end.local, party)
    dialer.recorder = partial(worker.flows.ended, program.number, reach, "remote", started_at)
    dialer.called_at = started_at
    dialer.resume(rows[0], attempt_started)
    return dialer


def take_over(worker: Worker, handshake: Handshake) -> None:
    """Continue a handshake from the compiled core, as if `follow` had been called at its start."""
    program, waiter, reach = handshake.program, handshake.waiter, handshake.reach
    if isinstance(reach, EgressPlan):
        egress_plans.take_over(worker, handshake, reach)
        return
    if worker.programs.get(program.number) is not program:
        return
    if waiter is None or not waiter.is_pending():
        _track(worker, handshake, reach)
        return

    def wait_again(worker: Worker, program: TrappedProgram, call: Call) -> None:
        _wait_for_answer(worker, program, call, _track(worker, handshake, reach), view(handshake.fd))

    waiter.resume(partial(worker.handle, wait_again, program, handshake.call))


def _track(worker: Worker, handshake: Handshake, reach: Reach) -> RemoteConnect:
    """Return a dialer for a handshake of the compiled core, and track it if further instances remain."""
    program, end = handshake.program, handshake.end
    rows, translation = handshake.rows, handshake.translation
    dialer = resumed(worker, program, reach, rows, end, handshake.timestamp, handshake.started, translation)
    if handshake.waiter is None:
        dialer.mark_recorded(0)
    if dialer.more:
        worker.remote_connects.add(end.cookie, dialer, _finder_of(handshake).copy)
    return dialer


def _finder_of(connect: Handshake | CorePlaceholder) -> SocketFinder:
    """Return a finder for the socket that the compiled core has given to the program."""
    netns = procfs.network_namespace(connect.process) or namespace.of_socket(connect.program.diag.fileno())
    hints = [(pid, as_int(connect.call.a0)) for pid in (connect.process, connect.call.tid)]
    return SocketFinder(netns, connect.inode, *hints)


def take_over_placeholder(worker: Worker, core: CorePlaceholder) -> BackgroundConnect:
    """Continue a connect from the compiled core, as if `_continue_in_background` had been called at its start."""
    program, end = core.program, core.end
    finder = _finder_of(core)
    real, peer = _socket.socket(fileno=core.real), _socket.socket(fileno=core.peer)
    connect = BackgroundConnect(worker, program, end, finder, core.port, peer)
    connect.started_at, connect.thread, connect.will_ask = core.timestamp, core.call.tid, core.will_ask
    connect.on_copied = partial(program.failover_clients.on_copied, (core.process, core.call.ip))
    dial = None
    if core.ready_since is None:
        dialer = resumed(worker, program, core.reach, core.rows, end, core.timestamp, core.started, core.translation)
        dialer.handed_over = False
        dial = _BackgroundDial(connect, dialer, real)
    if core.waiter is not None and core.waiter.is_pending():
        on_timeout = partial(_on_park_timeout, connect, dial, worker.hosts.peer(core.rows[0].real[0]))
        core.waiter.resume(partial(connect.park_briefly, core.call, core.started + MAX_PARK_TIME, on_timeout))
    if dial is not None:
        dial.check()
    elif core.ready_since is not None:
        connect.await_hand_over(real, core.ready_since, core.readers or set())
    return connect


def _install(
    attempt: Attempt, dialer: RemoteConnect, new: _socket.socket, addresses: ConnectionAddresses, nonblocking: bool
) -> SocketRecord:
    """Install the socket in the caller. From now on the program may send."""
    # Register the end first. If this worker dies in between, the repeated call finds it.
    end = attempt.register_end(cookie_of(new), REMOTE, addresses._replace(kind=REMOTE), {}, in_progress=False)
    if dialer.set_nonblocking and not nonblocking:
        fcntl.fcntl(new.fileno(), fcntl.F_SETFL, 0)
    try:
        attempt.exchange(new)
    except BaseException:
        attempt.worker.ends.forget(end.cookie)
        raise
    dialer.handed_over = True
    attempt.worker.counters.add("remote")
    return end


def _wait_or_answer(
    worker: Worker, program: TrappedProgram, call: Call, dialer: RemoteConnect, sock: _socket.socket, end: SocketRecord
) -> None:
    if is_connecting(sock) or (dialer.more and dialer.state is State.CONNECTING and has_failed(sock)):
        _wait_for_answer(worker, program, call, dialer, sock)
    else:
        worker.remote_connects.forget(end.cookie)
        _answer(program, call, dialer, sock)


def _wait_for_answer(
    worker: Worker, program: TrappedProgram, call: Call, dialer: RemoteConnect, sock: _socket.socket
) -> None:
    """Block a connect() until the connection is established or has failed, and then answer it."""

    def done(code: int, ours: _socket.socket) -> None:
        if code:
            program.answer(call, code)
        else:
            _answer(program, call, dialer, ours)

    waiting = _wait(worker, program, call, dialer, sock, done)
    waiting.until(deadline_of(sock, socket.SO_SNDTIMEO), errno.EINPROGRESS)  # the connect continues after the timeout


def _answer(program: TrappedProgram, call: Call, dialer: RemoteConnect, sock: _socket.socket) -> None:
    """Answer a connect() that has succeeded, unless the peer has already reset it."""
    code = confirm(sock)
    dialer.record(code)
    program.answer(call, code)


def _wait(
    worker: Worker,
    program: TrappedProgram,
    call: Call,
    dialer: RemoteConnect,
    sock: _socket.socket,
    done: Callable[[int, _socket.socket], None],
) -> WaitingCall:
    """Block a call until the connect ends, then call `done(errno, socket)`. If interrupted, keep the outcome."""
    ours = _duplicate(dialer, sock)
    waiting = dialer.waiting = worker.pending.park(program, call)
    outcome: int | None = None

    def check() -> None:
        nonlocal outcome
        if (outcome := dialer.check(ours)) is not None:
            worker.remote_connects.forget(cookie_of(ours))
            with closing(ours), waiting:
                done(outcome, ours)

    waiting.at_end(lambda: ours.close() if outcome is None else None)
    waiting.watch(ours.fileno(), check, CONNECTED)
    _check_on_timeouts(worker, dialer, check, lambda: dialer.more and waiting.is_pending())
    return waiting


def _check_on_timeouts(
    worker: Worker, dialer: RemoteConnect, check: Callable[[], None], wanted: Callable[[], bool]
) -> None:
    """Call `check` each time that an instance's timeout expires, for as long as `wanted` returns True."""

    def tick() -> None:
        if wanted():
            check()
            _check_on_timeouts(worker, dialer, check, wanted)

    if wanted():
        worker.events.call_at(dialer.started_at + CONNECT_TIMEOUT, tick)


class _BackgroundDial:
    """Runs a dialer for a detached connect, and owns `sock`. Call `check` once, to start its timeout."""

    def __init__(self, connect: DetachedConnect, dialer: RemoteConnect, sock: _socket.socket) -> None:
        self._connect, self._dialer, self._sock, self._events = connect, dialer, sock, connect.worker.events
        self._handle = self._events.watch(sock.fileno(), lambda _: self.check(), CONNECTED)
        self._timer = Timer(self._events, self.check)
        connect.abort = self._give_up

    def check(self) -> None:
        if (outcome := self._dialer.check(self._sock)) is None:
            if self._dialer.more:
                self._timer.start(self._dialer.deadline - time.monotonic())
            return
        self._stop()
        if outcome:
            self._sock.close()
            self._connect.fail(outcome)
        else:
            worker, dialer = self._connect.worker, self._dialer
            if time.monotonic() - dialer.started_at < MAX_PARK_TIME:
                worker.hosts.peer(dialer.row.real[0]).slow_handshakes = 0
            worker.counters.add("remote")
            self._connect.succeed(self._sock)

    def _give_up(self) -> None:
        self._dialer.record(errno.ETIMEDOUT)
        self._stop()
        self._sock.close()

    def _stop(self) -> None:
        self._timer.cancel()
        self._events.unwatch(self._sock, self._handle)


# the program's later calls on its socket ------------------------------------------------------------------


def observe_error_read(worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Learn from getsockopt(SO_ERROR) whether the caller asks for the result of a connect before it uses the socket.

    A repeated connect() would say nothing about other sockets: hiredis makes one only for blocking connections.
    """
    if (pid := program.group(call.tid)) not in program.failover_clients.observed:
        return
    with program.socket_of(call) as sock:
        end = worker.ends.get(cookie_of(sock))
        if end is not None and end.kind == REMOTE and not end.server and not is_connecting(sock):
            is_before_use = data_segments_sent(sock) <= 1  # the header
            program.failover_clients.on_error_read(pid, is_before_use=is_before_use)


def answer_error(
    worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed, answer: Callable[[int], None]
) -> bool:
    """Answer SO_ERROR or a repeated connect() after any failover. Return False if the kernel's answer is correct.

    If the next instance takes longer than FAILOVER_GRACE, the answer is 0, and the first read or write waits instead.
    """
    cookie = cookie_of(sock)
    dialer = worker.remote_connects.get(cookie)
    if dialer is None or not dialer.is_unattended():
        return False

    def done(code: int, _: object = None) -> None:
        worker.handle(lambda *_: answer(code), program, call)

    def too_slow(*_: object) -> None:
        dialer.promised = True
        if dialer.more:
            _move_to_background(worker, program, call, cookie, dialer)
        else:
            with program.socket_of(call) as promised:
                worker.remote_connects.record_outcome(dialer, promised.fileno())
        answer(0)

    code = dialer.code
    with closing(_duplicate(dialer, sock)) as ours:
        if dialer.state is not State.FAILED:
            is_failing_over = dialer.attempts > 1 if is_connecting(ours) else has_failed(ours) and dialer.more
            if not is_failing_over:  # the program asks too early, or the kernel's answer is final
                _stop_tracking_if_done(worker, cookie, ours, dialer)
                return False
            if (outcome := dialer.check(ours)) is None:
                waiting = _wait(worker, program, call, dialer, ours, done)
                waiting.until(time.monotonic() + FAILOVER_GRACE, partial(worker.handle, too_slow, program, call))
                return True
            code = outcome
    worker.remote_connects.forget(cookie)
    answer(code)
    return True


def _move_to_background(
    worker: Worker, program: TrappedProgram, call: Call, cookie: int, dialer: RemoteConnect
) -> None:
    """Give the program a stand-in socket, because it is about to use its own and would see later failovers' errors."""
    with Attempt(worker, program, call, program.borrow(call, call.a0)) as attempt:
        if attempt.examine() and attempt.cookie == cookie and (end := attempt.previous_end) is not None:
            connect = BackgroundConnect.install(attempt, ConnectionAddresses(REMOTE, *end.local, *end.peer))
            connect.promised = True
            connect.started_at = dialer.called_at
            worker.remote_connects.forget(cookie)
            _BackgroundDial(connect, dialer, _duplicate(dialer, attempt.sock)).check()


def _duplicate(dialer: RemoteConnect, sock: _socket.socket) -> _socket.socket:
    return _socket.socket(dialer.family, SOCK_STREAM, 0, os.dup(sock.fileno()))


def _stop_tracking_if_done(worker: Worker, cookie: int, sock: _socket.socket, dialer: RemoteConnect) -> None:
    if is_connecting(sock):
        return
    worker.remote_connects.forget(cookie)
    if not has_failed(sock):
        with suppress(OSError):  # the program will get the error
            dialer.established(sock)


def connect_again(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed, end: SocketRecord) -> bool:
    """Answer a repeated connect() on an installed socket. Returns False if no failover is left to try."""
    if (dialer := worker.remote_connects.get(end.cookie)) is None:
        return False
    if not dialer.is_unattended():
        raise Failure(errno.EALREADY)
    # After poll() has woken it, a client expects the result, as from SO_ERROR. Ruby gives up at EALREADY.
    if not os.get_blocking(sock.fileno()):
        return answer_error(worker, program, call, sock, partial(program.answer, call))
    with closing(_duplicate(dialer, sock)) as ours:
        if dialer.state is not State.FAILED and not is_connecting(ours) and not (has_failed(ours) and dialer.more):
            _stop_tracking_if_done(worker, end.cookie, ours, dialer)
            return False
        outcome = dialer.check(ours)
        if outcome:
            worker.remote_connects.forget(end.cookie)
            raise Failure(outcome)
        _wait_or_answer(worker, program, call, dialer, ours, end)
        return True
