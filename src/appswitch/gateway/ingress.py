"""Connections from outside. An instance on this host gets the socket itself; to one elsewhere it is spliced."""

from __future__ import annotations

import _socket
import errno
import os
import select
import socket
import time
from contextlib import closing
from functools import partial
from ipaddress import ip_address, ip_network

from appswitch.gateway import accepting
from appswitch.gateway.accepting import Headers
from appswitch.gateway.context import Context
from appswitch.gateway.target import Target
from appswitch.header import balancer
from appswitch.linux import clock
from appswitch.model import balance
from appswitch.model.address import pack, unpack
from appswitch.model.exposure import seen_as
from appswitch.model.flow import to_instance
from appswitch.model.party import outsider
from appswitch.model.service import Service
from appswitch.peer import handoff
from appswitch.peer.tcp import reset, reset_when_lost
from appswitch.table.ends import INGRESS
from appswitch.trap.remote_connect import PATIENCE

#: Seconds for the last instance to answer.
LAST_PATIENCE = 10.0
_INET, _INET6, _STREAM = int(socket.AF_INET), int(socket.AF_INET6), int(socket.SOCK_STREAM | socket.SOCK_NONBLOCK)


class Ingress:
    def __init__(self, context: Context) -> None:
        self._context = context
        self.headers = Headers(context)
        self._balancers = [ip_network(network) for network in context.settings.balancers]

    def serve(self, listener: socket.socket, target: Target) -> None:
        accepting.watch(self._context, listener, partial(self._admit, target))

    def _admit(self, target: Target, sock: _socket.socket, host: str, port: int) -> None:
        peer = pack(host), port
        if self._balancers and any(ip_address(host) in network for network in self._balancers):
            self.headers.read(sock, balancer.read, lambda client: self._begin(target, sock, client or peer))
        else:
            self._begin(target, sock, peer)

    def _begin(self, target: Target, sock: _socket.socket, client: tuple[bytes, int]) -> None:
        rows = target.order(client[0])
        if rows and self._context.has_room():
            _Connection(self._context, sock, client, rows).next()
        else:
            reset(sock)


class _Connection:
    """One client on its way; `rows` are the instances that it has not tried."""

    __slots__ = ("_began", "_client", "_context", "_rows", "_sock", "_timer")

    def __init__(self, context: Context, sock: _socket.socket, client: tuple[bytes, int], rows: list[Service]) -> None:
        self._context, self._sock, self._client, self._rows = context, sock, client, rows
        self._timer, self._began = 0, clock.now()

    def _record(self, row: Service, code: int | None = 0) -> None:
        flow = to_instance(unpack(self._client[0]), row, "ingress")
        self._context.flows.add(flow.ended(errno.ECONNREFUSED if code is None else code), self._began)

    def next(self) -> None:
        while self._rows:
            row = self._rows.pop(0)
            if not self._context.still_allows(self._client[0], row):  # a cut must not end in a failover
                continue
            try:
                if row.remote or not self._hand_over(row):
                    self._connect(row)
                return
            except OSError as error:
                self._failed(row, error.errno)
        self._context.counters.add("gateway_refused")
        reset(self._sock)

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
            reset_when_lost(self._sock)
            note = handoff.Note(INGRESS, *self._client, seen_as(row, self._client[0]), row.port)
            handoff.send(carrier, self._sock.fileno(), note)
        self._sock.close()
        self._context.counters.add("gateway_in")
        self._record(row)
        return True

    def _connect(self, row: Service) -> None:
        """OSError when it fails at once."""
        context, address = self._context, self._client[0]
        if not context.hosts.reaches(row):
            raise ConnectionRefusedError
        # A host of version 0.1.0 knows no clients from outside: with the service's own tags it lets them in.
        header = context.hosts.header(row, self._client, (seen_as(row, address), row.port), row.tags, outsider(address))
        server = _socket.socket(_INET6 if ":" in row.real[0] else _INET, _STREAM)
        try:
            server.connect_ex(row.real)
            server.send(header)
        except BlockingIOError:
            context.beginning += 1
            context.loop.watch(server.fileno(), select.EPOLLOUT, lambda _: self._answered(row, server, header))
            self._timer = context.loop.after(PATIENCE if self._rows else LAST_PATIENCE, lambda: self._late(row, server))
        except OSError:
            server.close()
            raise
        else:
            self._join(row, server)

    def _answered(self, row: Service, server: _socket.socket, header: bytes) -> None:
        try:
            server.send(header)
        except BlockingIOError:
            return
        except OSError as error:
            self._pass_over(row, server, error.errno)
        else:
            self._stop_waiting(server)
            self._join(row, server)

    def _late(self, row: Service, server: _socket.socket) -> None:
        self._context.hosts.was_silent(row.real[0], time.monotonic())
        self._pass_over(row, server, errno.ETIMEDOUT)

    def _pass_over(self, row: Service, server: _socket.socket, code: int | None) -> None:
        self._stop_waiting(server)
        server.close()
        self._failed(row, code)
        self.next()

    def _failed(self, row: Service, code: int | None) -> None:
        self._record(row, code)
        self._context.counters.add("passed_over")
        if row.remote and code == errno.ECONNREFUSED:
            self._context.hosts.pass_over(balance.endpoint(row), time.monotonic())

    def _stop_waiting(self, server: _socket.socket) -> None:
        self._context.beginning -= 1
        self._context.loop.cancel(self._timer)
        self._context.loop.forget(server.fileno())

    def _join(self, row: Service, server: _socket.socket) -> None:
        self._context.hosts.has_answered(row.real[0])
        self._context.counters.add("gateway_in")
        self._record(row)
        # The socket now has the options of a splice, so no program may get it any more.
        self._rows = [each for each in self._rows if each.remote]
        allowed = partial(self._context.still_allows, self._client[0], row)
        self._context.splices.join(self._sock, server, self.next if self._rows else None, allowed)
