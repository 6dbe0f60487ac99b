"""A connect() that the worker completes on its own socket, while the program has a *placeholder* in SYN_SENT.

    PENDING ──succeed──> READY ──the program asks for the result──> it gets the real socket
       │ fail              └────it writes, or does not ask────────> the gateway process forwards data ("splices")
       └──> FAILED: poll reports an error, and SO_ERROR or the next connect() gives the errno

A descriptor can be replaced only during a trapped call. A blocking connect() is one, and so are the two ways to ask for
the result of a non-blocking one: getsockopt(SO_ERROR), and another connect(). A non-blocking connect() can also be
parked for a moment, so that a program which never asks gets the real socket in that very call.

Only the process that asks could get the real socket. So the data is also copied if the program has forked meanwhile.

For example, an event loop connects to `db`, which has an instance on host A and another on host B. The first has just
exited, but its row is still in the table. The client is known to read SO_ERROR (`inspection.failover_clients`).

1. The client calls connect() on its non-blocking descriptor 7. The worker starts a real socket towards A (`remote`).
2. B is left as a candidate, and the client must not see an error of A. So `begin` puts a placeholder at descriptor 7,
   and answers EINPROGRESS. The state is PENDING, and the client waits in its epoll.
3. A refuses. The worker connects the same real socket to B (`peer.dialer`). The placeholder shows nothing of that.
4. B answers, so `succeed` connects the placeholder to its peer on loopback. The state is READY, and the client's
   epoll reports descriptor 7 as writable.
5. The client calls getsockopt(SO_ERROR), which is trapped. `pending_error` puts the real socket at descriptor 7, moves
   the epoll registration, and answers 0. The state is CLOSED, and the worker has no further part in the connection.

Had B refused too, `fail` would have made the epoll report an error, and step 5 would have answered ECONNREFUSED. Had
the client written in place of step 5, its data would have gone to the placeholder's peer. `splice` would then have
passed that peer and the real socket to the gateway process, which copies the data for the rest of the connection.

Besides proxies, egress gateways, full accept queues and hidden failovers, two cases need this. One is a port that is
not in the table yet, if other hosts have the destination's name (`calls.unknown_port`). The other is a header that
cannot travel in the SYN: bit 0 of the host's `net.ipv4.tcp_fastopen` is off, the header is too long, or the network has
dropped such packets in the last 10 minutes.
"""

import _socket
import errno
import fcntl
import math
import os
import select
import socket
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from enum import Enum, auto
from functools import partial

from appswitch.control.channel import messages
from appswitch.linux.arch import NR
from appswitch.linux.events import clock
from appswitch.linux.events.timers import Timer
from appswitch.linux.sockets import placeholder, tcp
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.routing.resolve import source_address, vip_and_destination
from appswitch.peer import handoff
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table.connections.ends import REMOTE, SocketRecord
from appswitch.trap.answering.waiting_calls import WaitingCall, deadline_of
from appswitch.trap.inspection.socket_finder import SocketFinder
from appswitch.trap.program import Failure, TrappedProgram, as_int, cookie_of
from appswitch.trap.sockets import copy_to_remote
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.transports.detached import DetachedConnect
from appswitch.trap.transports.egress import CONNECTED, confirm
from appswitch.trap.worker import Worker

#: Seconds between checks that the program still has the placeholder, because close() is not trapped.
CHECK_INTERVAL = 0.25
#: With thousands of placeholders the interval grows, so that a worker makes only so many checks each second.
_CHECKS_PER_SECOND = 1000
#: Seconds in which the program must ask for the result: if the peer has already sent data, and otherwise.
HANDOVER_TIMEOUT_WITH_DATA, HANDOVER_TIMEOUT = 0.1, 2.0
#: The former for a program that is expected to ask. The latter does not apply to it.
EXTENDED_HANDOVER_TIMEOUT = 0.5
#: The reasons for copying a connection's data, as its flow shows them.
USED_BEFORE_ASKING = "the client used the socket before it read SO_ERROR"
NOT_ASKED_IN_TIME = "the client did not read SO_ERROR in time"
SHARED = "another process of the client has the socket too"
SENDS_SIGNALS = "the client has asked for SIGIO or SIGURG"
WORKER_RESTARTED = "the switch restarted before the client read SO_ERROR"
#: Seconds for which the errno of a failure is kept. After that the kernel reports ECONNRESET.
ERROR_LIFETIME = 60.0


#: A connect in either of its two forms.
Connect = Attempt | DetachedConnect


class BackgroundState(Enum):
    PENDING = auto()
    READY = auto()
    FAILED = auto()
    CLOSED = auto()


class BackgroundConnect(DetachedConnect):
    """One background connect. It owns `peer`, the worker's side of the placeholder. `port` is the placeholder's."""

    def __init__(
        self,
        worker: Worker,
        program: TrappedProgram,
        end: SocketRecord,
        finder: SocketFinder,
        port: int,
        peer: _socket.socket,
    ) -> None:
        super().__init__(worker, program, end, clock.now())
        self.state = BackgroundState.PENDING
        #: SO_ERROR has reported success already.
        self.promised = False
        #: Whether the program is expected to ask for the result, which gives it longer.
        self.will_ask = False
        #: Called if it has not asked, so that its data is copied.
        self.on_copied: Callable[[], object] = lambda: None
        self._finder, self._port, self._peer = finder, port, peer
        self._real: _socket.socket | None = None
        self._waiting: list[WaitingCall] = []
        self._briefly_parked: WaitingCall | None = None
        self._readers: set[int] = set()  # the threads that were blocked reading the placeholder
        self._code = self._handle = 0
        self._ready_since = 0.0
        self._timer = Timer(worker.events, self._on_timer)
        self._timer.start(CHECK_INTERVAL)
        worker.background[end.cookie] = self

    @classmethod
    def begin(cls, attempt: Attempt, addresses: ConnectionAddresses) -> BackgroundConnect:
        """Install a placeholder in the caller of connect(), and answer EINPROGRESS or park the call."""
        deadline = deadline_of(attempt.sock, socket.SO_SNDTIMEO)
        self = cls.install(attempt, addresses)
        if attempt.open_flags() & os.O_NONBLOCK:
            self.promised = attempt.call.nr == NR.getsockopt
            attempt.program.answer(attempt.call, errno.EINPROGRESS)
        else:
            self._park(attempt.program, attempt.call, deadline)
        return self

    @classmethod
    def install(cls, attempt: Attempt, addresses: ConnectionAddresses) -> BackgroundConnect:
        """Install a placeholder in the caller, and leave the call unanswered."""
        worker, program, call = attempt.worker, attempt.program, attempt.call
        called_by = attempt.caller() if program.container is not None else None
        with ExitStack() as on_failure, closing(_socket.socket(attempt.family, socket.SOCK_STREAM)) as sock:
            peer = on_failure.enter_context(closing(placeholder.new_peer()))
            nonblocking, options = attempt.copy_settings(sock), attempt.options()
            on_failure.callback(attempt.restore_options, options)
            copy_to_remote(options, sock)
            fcntl.fcntl(sock, fcntl.F_SETFL, os.O_NONBLOCK)
            placeholder.begin(sock, peer)
            if not nonblocking:
                fcntl.fcntl(sock, fcntl.F_SETFL, 0)
            end = attempt.register_end(
                cookie_of(sock), REMOTE, addresses._replace(kind=REMOTE), options, in_progress=False
            )
            on_failure.callback(worker.ends.forget, end.cookie)
            finder = SocketFinder.of_call(program, call, sock)
            try:
                attempt.exchange(sock)
            except OSError:
                # A signal can cancel the call after the descriptor was replaced. The connect then continues.
                if (fd := finder.copy(may_exist=lambda: False)) < 0:
                    raise
                os.close(fd)
            on_failure.pop_all()
            self = cls(worker, program, end, finder, sock.getsockname()[1], peer)
        self.started_at = attempt.started_at
        self.thread = call.tid
        self.called_by = called_by
        self.bound_address = attempt.bound_address
        return self

    def park_briefly(self, call: Call, deadline: float, on_timeout: Callable[[], object]) -> None:
        """Delay the EINPROGRESS of a non-blocking connect() until the outcome is known, or until the deadline."""

        def time_out() -> None:
            on_timeout()
            self.worker.handle(self._resume, self.program, call)

        self._briefly_parked = self._park(self.program, call, math.inf)
        self._briefly_parked.until(deadline, time_out)

    def prepare_for_restart(self) -> None:
        """Leave nothing that the next worker could not recover, which is only a pending connect and a blocking call."""
        if self._briefly_parked is not None:
            self._briefly_parked.answer(errno.EINPROGRESS)
        self.splice(WORKER_RESTARTED)

    def is_still_wanted(self) -> bool:
        if self.state is BackgroundState.PENDING and (sock := self._copy_placeholder()) is not None:
            with closing(sock):
                if tcp.is_connecting(sock):
                    return True
        self.close()
        return False

    def prolong(self) -> None:
        """Lift the kernel's limit on the duration of the connect, unless the program has set that limit itself."""
        is_limited = (socket.IPPROTO_TCP, socket.TCP_SYNCNT) in self.end.options
        if not is_limited and (sock := self._copy_placeholder()) is not None:
            with closing(sock):
                placeholder.prolong(sock)

    # The outcome

    def succeed(self, real: _socket.socket) -> None:
        self._real, self.abort = real, lambda: None
        if code := self.veto():
            self.fail(code)
            return
        if (sock := self._copy_placeholder()) is None:
            self.close()
            return
        with closing(sock):
            try:
                if not tcp.is_connecting(sock):
                    raise ConnectionAbortedError  # timed out, shut down, or cut by a policy
                tcp.reset_on_close(self._peer)  # if this worker dies, the program must not see a clean end
                self._readers = self._finder.readers()  # read them now, because connecting wakes them briefly
                placeholder.connect(sock, self._peer)
            except OSError:
                placeholder.fail(sock)
                self.close()
                return
        self.await_hand_over(real, time.monotonic(), self._readers)

    def await_hand_over(self, real: _socket.socket, ready_since: float, readers: set[int]) -> None:
        """Become READY: `real` is connected, and so is the placeholder, on which `readers` were blocked."""
        self.state, self._real, self._ready_since, self._readers = BackgroundState.READY, real, ready_since, readers
        self._timer.start(HANDOVER_TIMEOUT_WITH_DATA)
        if self._waiting:
            self._watch_peer(self._resume_calls, CONNECTED)
        else:
            self._watch_peer(self.splice, select.EPOLLIN | select.EPOLLRDHUP)

    def fail(self, code: int) -> None:
        self._release()
        self.state, self._code = BackgroundState.FAILED, code
        self._timer.start(ERROR_LIFETIME)
        if (sock := self._copy_placeholder()) is None:
            self.close()
            return
        with closing(sock):
            placeholder.fail(sock)
        self._resume_calls()

    def splice(self, reason: str = USED_BEFORE_ASKING) -> None:
        """If READY, leave the placeholder with the program, and have the gateway process forward its data."""
        if self.state is not BackgroundState.READY or self._real is None:
            return
        if handoff.poll_now(self._peer.fileno()) & select.POLLRDHUP and not _has_data(self._peer):
            if (sock := self._copy_placeholder()) is None:  # the program only checked whether the port is open
                self.close(reset=False)
                return
            sock.close()
        if self.veto():
            self.close()
            return
        assert self.worker.splices is not None
        self.worker.splices.send(messages.Splice(self._peer.fileno(), self._real.fileno()))
        self.worker.counters.add("spliced")
        self.worker.flows.mark_copied(self.started_at, reason)
        self.on_copied()
        self.close(reset=False)

    def close(self, *, reset: bool = True) -> None:
        """End the background connect. Calls that still wait get the placeholder's own result."""
        if self.state is BackgroundState.CLOSED:
            return
        if self.state is BackgroundState.PENDING:
            self.abort()
        self._release(reset=reset)
        self.state = BackgroundState.CLOSED
        self._timer.cancel()
        del self.worker.background[self.end.cookie]
        self._resume_calls()

    # The program's calls on the placeholder

    def pending_error(self, attempt: Attempt) -> int:
        """Return the value of SO_ERROR, and hand over the real socket if it is ready."""
        if self.state is BackgroundState.READY and self._hand_over(attempt):
            return 0
        code = attempt.sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code and self.state is BackgroundState.FAILED:
            code = self._code
        if code:
            self.close()
        return int(code)

    def connect_again(self, attempt: Attempt) -> bool:
        """Answer or park another connect(). Returns False if the socket's own state gives the answer."""
        program, call, sock = attempt.program, attempt.call, attempt.sock
        if self.state is BackgroundState.PENDING and tcp.is_connecting(sock):
            if fcntl.fcntl(sock.fileno(), fcntl.F_GETFL) & os.O_NONBLOCK:
                raise Failure(errno.EALREADY)
            self._park(program, call, deadline_of(sock, socket.SO_SNDTIMEO))
            return True
        if self.state is BackgroundState.READY and self._hand_over(attempt, in_connect=True):
            program.reply(call)
            return True
        code, sock = self._code, attempt.sock  # a hand-over that was undone leaves another copy
        if self.state is not BackgroundState.FAILED:
            code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        self.close()
        if code:
            tcp.disconnect(sock)
            raise Failure(code)
        return False

    def _hand_over(self, attempt: Attempt, *, in_connect: bool = False) -> SocketRecord | None:
        """Swap in the real socket and return its record, or None if too late."""
        real, old = self._real, self.end
        assert real is not None
        if handoff.poll_now(self._peer.fileno()) or (self._readers | self._finder.readers()) - {attempt.call.tid}:
            self.splice()  # the program is using the placeholder
            return None
        if fcntl.fcntl(attempt.sock.fileno(), fcntl.F_GETOWN):  # if we set the owner, signals would have our rights
            self.splice(SENDS_SIGNALS)
            return None
        if code := self.veto():
            self.fail(code)
            return None
        attempt.family, attempt.binding, attempt.previous_end = old.family, old.binding, None
        copy_to_remote(attempt.program.touched_options(old.cookie, attempt.sock), real)
        fcntl.fcntl(real, fcntl.F_SETFL, 0)
        attempt.copy_settings(real)
        if in_connect:
            confirm(real)
        self.worker.ends.forget(cookie_of(real))  # the program may have had it before the placeholder
        end = attempt.register_end(
            cookie_of(real), self.kind, ConnectionAddresses(self.kind, *old.local, *old.peer), {}, in_progress=False
        )
        if old.leads_outside:
            self.worker.ends.mark_as_outside(end.cookie)
        if attempt.exchange(real):
            self.close(reset=False)
            return end
        if (shared := self.finish_hand_over(attempt.program, attempt.call, end)) < 0:
            return end
        attempt.adopt(shared)
        return None

    def finish_hand_over(self, program: TrappedProgram, call: Call, end: SocketRecord) -> int:
        """Finish after the caller has received the real socket, whose record is `end`, and return -1.

        If another process has the placeholder too, give that back to the caller instead, and return a copy of it.
        """
        real = self._real
        assert real is not None
        if (shared := self._finder.copy()) < 0:
            self.close(reset=False)
            return -1
        with ExitStack() as on_failure:
            on_failure.callback(os.close, shared)
            program.exchange(call, as_int(call.a0), real.fileno(), shared)
            self.worker.ends.forget(end.cookie)
            fcntl.fcntl(real, fcntl.F_SETFL, os.O_NONBLOCK)
            self.splice(SHARED)
            on_failure.pop_all()
        return shared

    def _park(self, program: TrappedProgram, call: Call, deadline: float) -> WaitingCall:
        waiting = self.worker.pending.park(program, call)
        waiting.until(deadline, errno.EINPROGRESS)
        waiting.at_end(lambda: self._waiting.remove(waiting))
        self._waiting.append(waiting)
        return waiting

    def _resume_calls(self) -> None:
        for waiting in self._waiting.copy():
            waiting.resume(partial(self.worker.handle, self._resume, waiting.program, waiting.call))
        if self.state is BackgroundState.READY:  # a signal has interrupted the calls
            self._watch_peer(self.splice, select.EPOLLIN | select.EPOLLRDHUP)

    def _resume(self, worker: Worker, program: TrappedProgram, call: Call) -> None:
        with Attempt(worker, program, call, program.borrow(call, call.a0)) as attempt:
            if cookie_of(attempt.sock) != self.end.cookie:
                raise Failure(errno.EBADF)  # another thread has replaced the descriptor
            if self._briefly_parked is not None and self._briefly_parked.call is call:
                if self.state is BackgroundState.READY:
                    self._hand_over(attempt)
                program.answer(call, errno.EINPROGRESS)  # the program learns the outcome in its usual way
            elif not self.connect_again(attempt):
                if tcp.has_failed(attempt.sock) or tcp.is_connecting(attempt.sock):
                    raise Failure(errno.ECONNABORTED)
                program.reply(call)

    # Resources

    def _on_timer(self) -> None:
        if self.state is BackgroundState.READY:
            if self._is_handover_overdue():
                self.splice(NOT_ASKED_IN_TIME)
            else:
                self._timer.start(HANDOVER_TIMEOUT_WITH_DATA)
            return
        if self.is_still_wanted():
            self._timer.start(max(CHECK_INTERVAL, len(self.worker.background) / _CHECKS_PER_SECOND))

    def _is_handover_overdue(self) -> bool:
        assert self._real is not None
        has_data = bool(handoff.poll_now(self._real.fileno()))
        waited = time.monotonic() - self._ready_since
        if self.will_ask:
            return has_data and waited > EXTENDED_HANDOVER_TIMEOUT
        return has_data or waited > HANDOVER_TIMEOUT

    def _copy_placeholder(self) -> _socket.socket | None:
        """Return a copy of the program's placeholder, or None if it has closed that."""
        fd = self._finder.copy(partial(placeholder.is_port_in_use, self._port))
        return None if fd < 0 else _socket.socket(self.end.family, socket.SOCK_STREAM, 0, fd)

    def _watch_peer(self, callback: Callable[[], object], events: int) -> None:
        self.worker.events.unwatch(self._peer, self._handle)
        self._handle = self.worker.events.watch(self._peer.fileno(), lambda _: callback(), events)

    def _release(self, *, reset: bool = True) -> None:
        self.worker.events.unwatch(self._peer, self._handle)
        self._peer.close()
        if self._real is not None:
            if reset:
                tcp.reset_on_close(self._real)
            self._real.close()
            self._real = None


def detach(connect: Connect, destination: bytes, port: int, server: bytes = b"") -> DetachedConnect:
    """Return the connect in the form that can wait, with the addresses of `unrouted_addresses`."""
    if isinstance(connect, Attempt):
        return BackgroundConnect.begin(connect, unrouted_addresses(connect, destination, port, server))
    return connect


def unrouted_addresses(attempt: Attempt, destination: bytes, port: int, server: bytes = b"") -> ConnectionAddresses:
    """Return the addresses of a connect that must wait. `server` is the one that it may be redirected to, if any."""
    identity = attempt.program.identity
    _, visible = vip_and_destination(identity, destination)
    server = server or visible
    return attempt.note(REMOTE, attempt.bound_source(server) or source_address(identity, server), visible, port)


def _has_data(sock: _socket.socket) -> bool:
    with suppress(OSError):
        return bool(sock.recv(1, socket.MSG_PEEK))
    return False
