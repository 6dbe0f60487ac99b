"""Connects to an outside address through an egress gateway (`peer.header.egress`).

A socket that is connected to the gateway is writable, and would report success too early. So the connect runs in the
`background` until the gateway has reported the outcome of its own connect().

For each gateway in turn, the worker connects (`_open`), sends the header once that has succeeded, and then reads the
gateway's reply (`_is_ready`). The base class decides when to move on to the next gateway.
"""

import _socket
import errno
import os
import select
import socket
from contextlib import suppress
from dataclasses import replace

from appswitch.linux.events.timers import Timer
from appswitch.linux.sockets import tcp
from appswitch.model.policy.party import outsider
from appswitch.model.routing.egress import OUTSIDE
from appswitch.model.routing.results import ByGateway
from appswitch.model.service import TCP
from appswitch.model.telemetry.flow import Flow
from appswitch.peer.dialer import State
from appswitch.peer.gateway_dialer import Declined, GatewayDialer
from appswitch.peer.header import egress
from appswitch.trap.other_hosts.remote_connect import host_family
from appswitch.trap.transports.detached import DetachedConnect

_EVENTS = select.EPOLLOUT | select.EPOLLIN | select.EPOLLRDHUP | select.EPOLLET


class GatewayConnect(GatewayDialer):
    """Does the I/O for one connect() through the gateways. `flow` is recorded when it ends."""

    def __init__(self, connect: DetachedConnect, decision: ByGateway, flow: Flow) -> None:
        destination, port = connect.end.peer
        worker, program = connect.worker, connect.program
        gateways = worker.egress_gateways.order(
            decision.gateways, program.number, program.identity.vip, destination, worker.hosts.silent()
        )
        # The dialer takes each gateway as a `row`: an instance of a service at the destination's address.
        super().__init__(worker.hosts, [replace(row, vip=destination, port=port) for row in gateways])
        self._connect, self._worker = connect, worker
        self._flow, self._flow_started_at = flow, connect.started_at
        self._names = decision.names
        self._sock: _socket.socket | None = None
        self._handle = 0  # of the watch on that socket
        self._header_sent = False
        self._timer = Timer(self._worker.events, self._resume)
        connect.abort, connect.veto = self._give_up, self._check_policy

    def start(self) -> None:
        self._on_state(self.next())

    def _resume(self, _events: int = 0) -> None:
        self._on_state(self.poll())

    def _on_state(self, state: State) -> None:
        if state is State.CONNECTING:
            self._timer.start(self.deadline - self._clock())
            return
        connect, sock = self._connect, self._detach()
        code = self._conclude(state)
        if sock is not None and not code:
            self._worker.counters.add("egress")
            connect.succeed(sock)
            return
        if sock is not None:
            tcp.reset(sock)
        connect.fail(code)

    def _conclude(self, state: State) -> int:
        """Record the outcome of a connect that has ended, and return the program's errno, or 0."""
        if state is State.FAILED:  # no gateway has reported an outcome
            self._record(self._flow.ended(self.program_error)._replace(rule=self.failure))
            return self.program_error
        if self.reply.rule:  # the gateway's policy denies it
            self._deny(self.reply.rule)
            return self.reply.code
        if self.should_keep_gateway:
            destination, _ = self._connect.end.peer
            self._worker.egress_gateways.choose(self._connect.program.number, destination, self.row)
        if not self.reply.code and (denial := self._check_policy()):
            return denial  # `_check_policy` has recorded it
        self._record(self._flow.ended(self.reply.code))
        return self.reply.code

    def _open(self) -> bool:
        try:
            sock = self._sock = self._connect.new_socket(host_family(self._connect.end.family, [self.row]))
        except OSError as error:
            raise Declined(errno.ENOBUFS, os.strerror(errno.ENOBUFS)) from error
        tcp.connect(sock, self.row.real)
        self._header_sent = False
        self._handle = self._worker.events.watch(sock.fileno(), self._resume, _EVENTS)
        return False

    def _is_ready(self) -> bool:
        """Return whether the gateway has reported the outcome of its own connect(), whether success or failure."""
        assert self._sock is not None
        if self._header_sent:
            with suppress(BlockingIOError):
                return self._read_reply(self._sock)
        elif tcp.is_connected(self._sock):
            tcp.send_header(self._sock, self._header() + egress.BLOCKING)
            self._header_sent = True
        return False

    def _header(self) -> bytes:
        if not self._hosts.reaches(self.row):
            raise ConnectionError("this host has left the cluster")
        identity, end = self._connect.program.identity, self._connect.end
        return self._hosts.header(
            self.row, end.local, end.peer, identity.tags, self._worker.table.policy.access().party(identity)
        )

    def _read_reply(self, sock: _socket.socket) -> bool:
        while data := sock.recv(egress.MAX_REPLY, socket.MSG_PEEK):
            if (reply := egress.read_reply(data)) is None:
                return False
            sock.recv(reply.size)
            if self.on_reply(reply):
                return True
        raise ConnectionResetError(errno.ECONNRESET, os.strerror(errno.ECONNRESET))

    def _abort(self, error: OSError) -> None:
        self._close()
        if not isinstance(error, Declined):
            self._worker.counters.add("passed_over")

    def _give_up(self) -> None:
        self._close()
        self._record(self._flow.abandoned())

    def _check_policy(self) -> int:
        """Return EACCES if a policy that arrived meanwhile denies this connection, or 0.

        `policy apply --cut`, which closes denied connections, cannot find a socket that no program has yet.
        """
        access, (destination, port) = self._worker.table.policy.access(), self._connect.end.peer
        server = outsider(destination, self._names)
        verdict = access.verdict(access.party(self._connect.program.identity), server, port, TCP)
        if not verdict.allowed:
            self._deny(verdict.rule)
        return 0 if verdict.allowed else errno.EACCES

    def _deny(self, rule: str) -> None:
        identity, destination = self._connect.program.identity, self._connect.end.peer
        self._worker.flows.denied(identity, OUTSIDE, destination, rule, self._flow, self._flow_started_at)

    def _record(self, flow: Flow) -> None:
        self._worker.flows.add(flow, self._flow_started_at)

    def _detach(self) -> _socket.socket | None:
        sock, self._sock = self._sock, None
        self._timer.cancel()
        if sock is not None:
            self._worker.events.unwatch(sock, self._handle)
        return sock

    def _close(self) -> None:
        if (sock := self._detach()) is not None:
            tcp.reset(sock)  # so that the gateway stops connecting
