"""Out of the table by an egress gateway (`header.egress`). The program gets the socket when the gateway has said yes.

So even a connect() that should not block waits: a socket that is connected to the gateway is writable, and would tell
the program of a success that nobody knows yet.
"""

from __future__ import annotations

import errno
import math
import os
import select
import socket
import time
from collections.abc import Callable
from contextlib import closing, suppress

from appswitch.header import egress
from appswitch.linux.view import release
from appswitch.model.flow import Flow
from appswitch.model.gateway import NO_WAY_OUT
from appswitch.model.party import outsider
from appswitch.model.service import TCP, Place
from appswitch.peer import tcp
from appswitch.peer.dialer import CONNECT_TIMEOUT, LAST_TIMEOUT, Dialer, State
from appswitch.peer.handoff import Note
from appswitch.table.ends import REMOTE
from appswitch.trap.program import Failure, cookie_of
from appswitch.trap.remote_connect import host_family
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.transports.egress import confirm
from appswitch.trap.transports.remote import carry
from appswitch.trap.waiting_calls import deadline_of

#: Another gateway may fare better.
_OF_THE_GATEWAY = (errno.ENETUNREACH, errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT, errno.ENOBUFS, errno.EMFILE)
#: Seconds for a gateway's own connect(), which the kernel gives up before.
_OUTSIDE_TIMEOUT = 150.0
_EVENTS = select.EPOLLOUT | select.EPOLLIN | select.EPOLLRDHUP | select.EPOLLET
#: Seconds for which an outcome waits for a call that a signal has interrupted.
_KEPT = 1.0

Denied = Callable[[Attempt, str], None]
"""Records a gateway's denial with its rule, and raises Failure."""


def join(attempt: Attempt, destination: bytes, port: int, flow: Flow, denied: Denied) -> None:
    held = attempt.worker.held.get(attempt.cookie)
    if isinstance(held, _ByGateway) and held.again(attempt, (destination, port)):
        return
    if attempt.cookie in attempt.worker.held:
        raise Failure(errno.EALREADY)
    gateways = attempt.worker.egress_gateways.order()
    if not gateways:
        denied(attempt, NO_WAY_OUT)
    source = attempt.source_name(attempt.program.identity.source_for(destination))
    _ByGateway(attempt, gateways, Note(REMOTE, *source, destination, port), flow, denied)


class _Declined(OSError):
    """This gateway cannot take this connection, but is not at fault."""


class _ByGateway(Dialer):
    """One connect(), which tries one gateway after the other."""

    def __init__(self, attempt: Attempt, gateways: list[Place], note: Note, flow: Flow, denied: Denied) -> None:
        rows = [egress.row(gateway, note.server, note.server_port) for gateway in gateways]
        super().__init__(attempt.worker.hosts, rows, LAST_TIMEOUT)
        self._note, self._flow, self._denied = note, flow, denied
        self._hurried = bool(attempt.describe() & os.O_NONBLOCK)
        self._call_deadline = math.inf if self._hurried else deadline_of(attempt.sock, socket.SO_SNDTIMEO)
        self._options = attempt.options()
        attempt.keep_options(self._options)
        self._worker, self._events = attempt.worker, attempt.worker.events
        self._sock: socket.socket | None = None
        self._handle, self._timer = 0, -1
        self._outcome: tuple[int, str] | None = None
        self._attempt = attempt.detach()
        self._worker.held[attempt.cookie] = self
        self._waiting = self._worker.park(attempt.program, attempt.call)
        self._enter(self.next())

    def again(self, attempt: Attempt, target: tuple[bytes, int]) -> bool:
        """The call was interrupted and is made again. False when it goes elsewhere; Failure when it still waits."""
        if self._waiting.is_made():
            raise Failure(errno.EALREADY)
        if target != (self._note.server, self._note.server_port):
            self._give_up()
            return False
        self._attempt.call, self._attempt.number = attempt.call, attempt.number
        self._waiting = self._worker.park(attempt.program, attempt.call)
        if self._outcome is not None:  # later: until then `attempt` has a copy of the socket that is to be replaced
            outcome = self._outcome
            self._within(0, lambda: self._finish(*outcome))
        return True

    def _enter(self, state: State) -> None:
        if state is State.CONNECTING:
            self._within(self.deadline - self._clock(), self._resume)
        elif state is State.FAILED:
            self._finish(self.code if self.code == errno.ENOBUFS else errno.ENETUNREACH)
        else:
            self._finish(self._reply.code, self._reply.rule)

    def _resume(self, _events: int = 0) -> None:
        self._enter(self.poll())

    def _open(self) -> bool:
        family = host_family(self._attempt.family, [self.row])
        try:
            sock = self._sock = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
            if self._attempt.program.identity.uid != os.geteuid():
                os.fchown(sock.fileno(), self._attempt.program.identity.uid, -1)
            carry(self._options, sock)
        except OSError as error:
            raise _Declined(errno.ENOBUFS, "no socket") from error
        with suppress(OSError):  # the watch reports it
            tcp.connect(sock, self.row.real)
        self._header_sent = False
        self._handle = self._events.watch(sock.fileno(), self._resume, _EVENTS)
        return False

    def _is_ready(self) -> bool:
        """Ready means that the gateway has reported the outcome of its own connect(), good or bad."""
        assert self._sock is not None
        if self._header_sent:
            with suppress(BlockingIOError):
                return self._read_reply(self._sock)
        elif tcp.is_connected(self._sock):
            tcp.send_header(self._sock, self._header() + (egress.HURRIED if self._hurried else egress.PATIENT))
            self._header_sent = True
        return False

    def _header(self) -> bytes:
        if not self._hosts.reaches(self.row):
            raise ConnectionError("the cluster was left meanwhile")
        who, note = self._attempt.program.identity, self._note
        client, server = (note.client, note.client_port), (note.server, note.server_port)
        return self._hosts.header(self.row, client, server, who.tags, self._worker.table.policy.access().party(who))

    def _read_reply(self, sock: socket.socket) -> bool:
        while data := sock.recv(egress.REPLY_MOST, socket.MSG_PEEK):
            if (reply := egress.read_reply(data)) is None:
                return False
            sock.recv(reply.size)
            if reply.code in _OF_THE_GATEWAY:
                raise _Declined(reply.code, "declined by the gateway")
            if reply.code != egress.HEARD:
                self._reply = reply
                return True
            self.extend(egress.HURRIED_WAIT + CONNECT_TIMEOUT if self._hurried else _OUTSIDE_TIMEOUT)
        raise ConnectionResetError

    def _abort(self, error: OSError) -> None:
        self._close()
        if not isinstance(error, _Declined):
            self._worker.egress_gateways.failed(Place(self.row.real, self.row.epoch))
            self._worker.counters.add("passed_over")

    def _within(self, seconds: float, late: Callable[[], None]) -> None:
        self._events.cancel(self._timer)
        if self._outcome is None and time.monotonic() + seconds > self._call_deadline:
            self._timer = self._events.call_at(self._call_deadline, lambda: self._finish(errno.ETIMEDOUT))
        else:
            self._timer = self._events.call_later(seconds, late)

    def _finish(self, code: int, rule: str = "") -> None:
        self._outcome = code, rule
        self._unwatch()
        if not self._waiting.is_made():
            self._within(_KEPT, self._give_up)
            return
        del self._worker.held[self._attempt.cookie]
        with self._attempt as attempt, self._waiting:
            self._worker.handle(lambda *_: self._answer(code, rule), attempt.program, attempt.call)
            self._close()

    def _answer(self, code: int, rule: str) -> None:
        attempt = self._attempt
        if rule:
            self._denied(attempt, rule)
        # The policy may have changed meanwhile, and `--cut` cannot see a socket that the program does not have yet.
        access, note = self._worker.table.policy.access(), self._note
        verdict = access.verdict(access.party(attempt.program.identity), outsider(note.server), note.server_port, TCP)
        if not verdict.allowed:
            self._denied(attempt, verdict.rule)
        attempt.record(self._flow.ended(code))
        if code or self._sock is None:
            raise Failure(code)
        with closing(self._sock) as sock:
            there = attempt.program.borrow(attempt.call, attempt.number)
            replaced = cookie_of(there) != attempt.cookie
            release(there)
            if replaced:
                raise Failure(errno.EBADF)
            confirm(sock)
            os.set_blocking(sock.fileno(), not attempt.dress(sock))
            end = attempt.remember(cookie_of(sock), REMOTE, self._note, {}, in_progress=False)
            attempt.exchange(sock)
        self._worker.counters.add("egress")
        end.in_progress = not attempt.program.reply(attempt.call)

    def _give_up(self) -> None:
        del self._worker.held[self._attempt.cookie]
        with self._attempt:
            self._close()

    def _unwatch(self) -> None:
        self._events.cancel(self._timer)
        if self._sock is not None and self._handle:
            self._events.unwatch(self._sock, self._handle)
        self._handle = 0

    def _close(self) -> None:
        self._unwatch()
        if self._sock is not None:
            self._sock.close()
            self._sock = None
