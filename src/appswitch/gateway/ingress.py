"""Connections from outside. An instance on this host gets the socket itself; to one elsewhere it is spliced."""

from __future__ import annotations

import _socket
import os
import select
import socket
from contextlib import closing
from functools import partial
from ipaddress import ip_address, ip_network

from appswitch.gateway import accepting
from appswitch.gateway.context import Context
from appswitch.gateway.target import Target
from appswitch.gateway.waiting_client import WaitingClient
from appswitch.header import balancer
from appswitch.linux import clock
from appswitch.model.address import pack, unpack
from appswitch.model.exposure import seen_as
from appswitch.model.flow import to_instance
from appswitch.model.policy.party import outsider
from appswitch.model.service import Service
from appswitch.peer import handoff, tcp
from appswitch.peer.dialer import LAST_TIMEOUT, Dialer, State
from appswitch.peer.header_reader import Inbound
from appswitch.table.ends import INGRESS

_INET, _INET6, _STREAM = int(socket.AF_INET), int(socket.AF_INET6), int(socket.SOCK_STREAM | socket.SOCK_NONBLOCK)


class Ingress:
    def __init__(self, context: Context) -> None:
        self._context = context
        self._balancers = [ip_network(network) for network in context.settings.balancers]

    def admit(self, target: Target, sock: _socket.socket, host: str, port: int) -> None:
        peer = pack(host), port
        if self._balancers and any(ip_address(host) in network for network in self._balancers):

            def accept(client: tuple[bytes, int] | None) -> None:
                self._begin(target, sock, client or peer)

            inbound = Inbound(self._context, sock, balancer.read, accept, accepting.log_rejection)
            self._context.ingress.headers.read(inbound)
        else:
            self._begin(target, sock, peer)

    def _begin(self, target: Target, sock: _socket.socket, client: tuple[bytes, int]) -> None:
        rows = target.order(client[0])
        if rows and self._context.ingress.has_room():
            _Connection(self._context, sock, client, rows).dial()
        else:
            tcp.reset(sock)


def _record(context: Context, client: bytes, began: int, row: Service, code: int) -> None:
    context.flows.add(to_instance(unpack(client), row, "ingress").ended(code), began)


class _Connection(Dialer):
    """One client on its way to an instance."""

    def __init__(self, context: Context, sock: _socket.socket, client: tuple[bytes, int], rows: list[Service]) -> None:
        super().__init__(context.hosts, rows, LAST_TIMEOUT)
        self._context, self._sock, self._client = context, sock, client
        self.recorder = partial(_record, context, client[0], clock.now())
        #: None if the instance got the client's own socket.
        self._server: _socket.socket | None = None
        self._header = b""
        self._waiting: WaitingClient | None = None
        self._was_spliced = False

    def dial(self) -> None:
        self._enter(self.next())

    def _enter(self, state: State) -> None:
        context = self._context
        if state is State.CONNECTING:
            assert self._server is not None
            context.ingress.dialing += 1
            self._waiting = WaitingClient(context.loop, self._sock, self._give_up, may_half_close=True)
            timeout = self.deadline - self._clock()
            self._unwatch_server = context.wait(self._server, select.EPOLLOUT, self._resume, timeout, self._resume)
        elif state is State.FAILED:
            context.counters.add("gateway_refused")
            tcp.reset(self._sock)
        else:
            context.counters.add("gateway_in")
            server, self._server = self._server, None
            if server is not None:
                self._was_spliced = True
                allowed = partial(context.still_allows, self._client[0], self.row)
                context.ingress.splices.join(self._sock, server, self.dial if self.more else None, allowed)

    def _stop_waiting(self) -> None:
        assert self._waiting is not None
        self._context.ingress.dialing -= 1
        self._unwatch_server()
        self._waiting.stop()
        self._waiting = None

    def _resume(self) -> None:
        self._stop_waiting()
        self._enter(self.poll())

    def _give_up(self) -> None:
        assert self._server is not None
        self._stop_waiting()
        tcp.reset(self._server)
        self._sock.close()

    def _is_eligible(self, row: Service) -> bool:
        return self._context.still_allows(self._client[0], row)  # a cut must not end in a failover

    def _open(self) -> bool:
        row, address = self.row, self._client[0]
        # No program may get a socket that has the options of a splice.
        if not (row.remote or self._was_spliced) and self._hand_over(row):
            return True
        if not self._hosts.reaches(row):
            raise ConnectionRefusedError
        # A host of version 0.1.0 knows no clients from outside: with the service's own tags it lets them in.
        target = seen_as(row, address), row.port
        self._header = self._hosts.header(row, self._client, target, row.tags, outsider(address))
        self._server = _socket.socket(_INET6 if ":" in row.real[0] else _INET, _STREAM)
        tcp.connect(self._server, row.real)
        return self._is_ready()

    def _is_ready(self) -> bool:
        assert self._server is not None
        try:
            tcp.send_header(self._server, self._header)
        except BlockingIOError:
            return False
        return True

    def _abort(self, error: OSError) -> None:
        self._context.counters.add("passed_over")
        if self._server is not None:
            self._server.close()
            self._server = None

    def _hand_over(self, row: Service) -> bool:
        """False when the last instance's queue is full: at its real port a connection may wait for room. OSError."""
        try:
            carrier = handoff.open_carrier(row.listener)
        except BlockingIOError:
            if self._rows:
                raise
            return False
        with closing(carrier):
            if row.uid != os.geteuid():
                os.fchown(self._sock.fileno(), row.uid, -1)
            tcp.reset_when_lost(self._sock)
            note = handoff.Note(INGRESS, *self._client, seen_as(row, self._client[0]), row.port)
            handoff.send(carrier, self._sock.fileno(), note)
        self._sock.close()
        return True
