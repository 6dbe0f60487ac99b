"""TCP ingress: passes connections from outside clients to an instance (a `row` of the service table) of a service.

An instance on this host receives the client's socket itself. For one on another host, the gateway connects to that
host's TCP port `row.real`, sends a header that identifies the client, and forwards (splices) between the two sockets.

If no instance takes a client, but one has a full queue, the client waits and is routed again. On another host, a full
queue looks like a timeout. The port ignores new clients meanwhile. While many clients of a port wait, those whose
handshakes it has completed stay in the kernel's queue.

An outside client has no name and no tags, even if its address equals a virtual IP. A load balancer's PROXY header that
names no TCP client (LOCAL, UNSPEC, UDP or a Unix socket) is skipped, and the balancer counts as the client. A header
may name a client of either family, so an instance of either keeps the balancer's port open.

A PROXY header from an address outside `--proxy-protocol` is ordinary data.
"""

import _socket
import errno
import os
import select
import socket
from contextlib import closing
from functools import partial
from ipaddress import ip_address, ip_network

from appswitch.gateway.context import Context, log_rejection
from appswitch.gateway.target import Target
from appswitch.gateway.waiting_client import WaitingClient
from appswitch.linux.events import clock
from appswitch.linux.sockets import tcp
from appswitch.model.address import pack, unpack
from appswitch.model.options.exposure import server_address
from appswitch.model.policy.party import outsider
from appswitch.model.service import Service
from appswitch.model.telemetry.flow import to_instance
from appswitch.peer import handoff
from appswitch.peer.dialer import LAST_TIMEOUT, Dialer, State
from appswitch.peer.gateway_dialer import DESTINATION_TIMEOUT
from appswitch.peer.header import balancer
from appswitch.peer.header_reader import Inbound
from appswitch.table.connections.ends import INGRESS

_INET, _INET6, _STREAM = int(socket.AF_INET), int(socket.AF_INET6), int(socket.SOCK_STREAM | socket.SOCK_NONBLOCK)


class Ingress:
    def __init__(self, context: Context) -> None:
        self._context = context
        self._balancers = [ip_network(network) for network in context.settings.balancers]

    def admit(self, target: Target, sock: _socket.socket, host: str, port: int) -> None:
        """Handle a new connection. If it comes from a trusted load balancer, read its PROXY header first."""
        peer = pack(host), port
        if self._balancers and any(ip_address(host) in network for network in self._balancers):

            def accept(client: tuple[bytes, int] | None) -> None:
                self._dial(target, sock, client or peer)

            inbound = Inbound(self._context, sock, balancer.read, accept, log_rejection)
            self._context.ingress.headers.read(inbound)
        else:
            self._dial(target, sock, peer)

    def _dial(self, target: Target, sock: _socket.socket, client: tuple[bytes, int]) -> None:
        rows = target.order(client[0])
        if rows and self._context.ingress.make_room():
            _IngressDialer(self._context, target, sock, client, rows).dial()
        else:
            tcp.reset(sock)


def _record_outcome(context: Context, client: bytes, started_at: int, row: Service, code: int) -> None:
    """Record the outcome of an attempt to reach the instance `row`. `code` is its errno, or 0."""
    context.outcomes.add(to_instance(unpack(client), row, "ingress").ended(code), started_at)


class _QueueFull(BlockingIOError):
    """The accept queue of an instance on this host is full."""


class _IngressDialer(Dialer):
    """Connects one client, with failover. `Dialer` calls `_open`, `_is_ready` and `_abort`.

    It provides `row`, the instance being tried, and `_rows`, the remaining ones; `more` says whether there are any.
    """

    def __init__(
        self, context: Context, target: Target, sock: _socket.socket, client: tuple[bytes, int], rows: list[Service]
    ) -> None:
        super().__init__(context.hosts, rows, LAST_TIMEOUT)
        self._context, self._sock, self._client = context, sock, client
        self.recorder = partial(_record_outcome, context, client[0], clock.now())
        #: The connection to the instance's host. None if the instance received the client's own socket.
        self._server: _socket.socket | None = None
        self._header = b""
        self._waiting: WaitingClient | None = None
        self._was_spliced = False
        self._target = target
        self._give_up_at = self._clock() + DESTINATION_TIMEOUT
        #: An instance that is worth waiting for, among those tried since the client was last routed.
        self._busy: Service | None = None
        self._has_waited = False
        self._is_blocked = False

    def dial(self) -> None:
        """Try the next instance."""
        self._on_state(self.next())

    def _on_state(self, state: State) -> None:
        context = self._context
        if state is State.CONNECTING:
            assert self._server is not None
            self._count_pending(1)
            self._waiting = WaitingClient(context.loop, self._sock, self._on_client_gone, may_half_close=True)
            timeout = self.deadline - self._clock()
            self._unwatch_server = context.wait(self._server, select.EPOLLOUT, self._resume, timeout, self._resume)
        elif state is State.FAILED and self._busy is not None and self._may_wait_for(self._busy):
            self._count_pending(1)
            self._set_blocked(True)
            if self._busy.remote:
                context.loop.call_later(0, self._route_again)
            else:
                context.backlog_waiters.wait(self._busy.cookie, self._route_again)
        elif state is State.FAILED:
            self._set_blocked(False)
            context.counters.add("gateway_refused")
            tcp.reset(self._sock)
        else:
            self._set_blocked(False)
            context.counters.add("gateway_in")
            server, self._server = self._server, None
            if server is not None:
                self._was_spliced = True
                context.ingress.splices.join(self._sock, server, self.dial if self.more else None)

    def _may_wait_for(self, busy: Service) -> bool:
        """Return whether to keep waiting. A client that has sent its data and closed would not notice a reset."""
        has_left_data = not tcp.is_established(self._sock) and tcp.has_unread_data(self._sock)
        return self._clock() < self._give_up_at or (has_left_data and not busy.remote)

    def _count_pending(self, change: int) -> None:
        self._context.ingress.dialing += change
        self._target.pending.add(change)

    def _set_blocked(self, is_blocked: bool) -> None:
        if is_blocked != self._is_blocked:
            self._is_blocked = is_blocked
            self._target.pending.add_blocked(1 if is_blocked else -1)

    def _route_again(self) -> None:
        """Start over with the current instances and policy, unless the client has left."""
        self._count_pending(-1)
        self._busy = None
        self._has_waited = True
        self._rows = [] if tcp.is_reset_and_empty(self._sock) else self._target.order(self._client[0])
        if self._rows:
            self.dial()
        else:
            self._set_blocked(False)
            tcp.reset(self._sock)

    def _stop_waiting(self) -> None:
        assert self._waiting is not None
        self._count_pending(-1)
        self._unwatch_server()
        self._waiting.stop()
        self._waiting = None

    def _resume(self) -> None:
        self._stop_waiting()
        self._on_state(self.poll())

    def _on_client_gone(self) -> None:
        assert self._server is not None
        self._stop_waiting()
        self._set_blocked(False)
        tcp.reset(self._server)
        self._sock.close()

    def _open(self) -> bool:
        row, address = self.row, self._client[0]
        # A socket that has been spliced has changed socket options, so it must not be handed to a program.
        if not (row.remote or self._was_spliced):
            self._hand_over(row)
            return True
        if not self._hosts.reaches(row):
            raise ConnectionRefusedError
        target = server_address(row, address), row.port
        self._header = self._hosts.header(row, self._client, target, (), outsider(address))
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

    def _failed(self, error: OSError) -> None:
        if isinstance(error, _QueueFull | TimeoutError):
            self._busy = self.row
        is_only_waiting = isinstance(error, _QueueFull) and (self._has_waited or not self.more)
        if not is_only_waiting:
            super()._failed(error)

    def _abort(self, error: OSError) -> None:
        self._context.counters.add("passed_over")
        if self._server is not None:
            self._server.close()
            self._server = None

    def _hand_over(self, row: Service) -> None:
        """Pass the client's socket and addresses to the instance, over a connection to its Unix listener.

        Raises _QueueFull, or another OSError if the listener has closed.
        """
        try:
            channel = handoff.open_carrier(row.listener)
        except BlockingIOError:
            raise _QueueFull(errno.EAGAIN, os.strerror(errno.EAGAIN)) from None
        with closing(channel):
            if row.uid != os.geteuid():
                os.fchown(self._sock.fileno(), row.uid, -1)
            tcp.reset_on_close(self._sock)
            addresses = handoff.ConnectionAddresses(
                INGRESS, *self._client, server_address(row, self._client[0]), row.port
            )
            handoff.send(channel, self._sock.fileno(), addresses)
            self._sock.close()
