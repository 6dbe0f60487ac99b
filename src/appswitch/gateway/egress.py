"""TCP egress: connects to outside destinations on behalf of programs on other hosts.

A program's host connects to this gateway's egress port and sends an authenticated header that names the destination
(`peer.header.egress`). The gateway checks policy, connects, replies with the result, and splices the two sockets. If
the program's socket is non-blocking, the gateway may report success early.
"""

import _socket
import errno
import os
import select
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from appswitch.gateway.context import Context, log_rejection, outbound_socket
from appswitch.gateway.egress_policy import EgressPolicy
from appswitch.gateway.stored_sockets import StoredSockets
from appswitch.gateway.waiting_client import WaitingClient
from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.sockets.tcp import is_connecting, is_established, reset
from appswitch.model.address import unpack
from appswitch.model.service import TCP, PeerEndpoint
from appswitch.peer import listening
from appswitch.peer.dialer import LAST_TIMEOUT
from appswitch.peer.header import egress, proxy2
from appswitch.peer.header.connection import EPOCH_SIZE, Header, verify
from appswitch.peer.header.refused import MalformedHeader, Stale, Truncated
from appswitch.peer.header_reader import Inbound
from appswitch.peer.listening import ConnectionWindows, PersistentWindows
from appswitch.peer.source_check import check_source
from appswitch.util.limits.bounded_dict import BoundedDict

#: For how many seconds a destination counts as reachable after a successful connect, and how many are cached.
REACHABLE_TTL, _MAX_REACHABLE = 10.0, 10_000
#: Seconds before a non-blocking client is told that a recently reachable destination has accepted. The delay leaves
#: time for a nearby destination's refusal to be reported instead.
_EARLY_SUCCESS_DELAY = 0.002

_Address = tuple[str, int]


class Egress:
    """The gateway's egress listener. `endpoint` is its address and epoch (a random id that headers must name).

    `on_windows_full` must call `reconcile`, which replaces full anti-replay windows, the port and the epoch.
    """

    def __init__(
        self, context: Context, stored: StoredSockets, policy: EgressPolicy, on_windows_full: Callable[[], None]
    ) -> None:
        self._context, self._stored, self._policy, self._on_windows_full = context, stored, policy, on_windows_full
        self.endpoint: PeerEndpoint | None = None
        self._key = ""  # under which the supervisor holds a copy of the listener
        self._listener: socket.socket | None = None
        self._windows: PersistentWindows | None = None
        self._acceptor: Acceptor | None = None
        #: Maps each destination to the time until which it counts as reachable. Used for non-blocking clients.
        self._reachable_until = BoundedDict[_Address, float](_MAX_REACHABLE, evict_all=True)

    def reconcile(self) -> None:
        """Open or replace the listener to match this host's current address and port range, and update `endpoint`."""
        node = self._context.hosts.node
        key = f"egress {node.local} {node.port_range}"
        if self.endpoint is not None and listening.enters_tunnel(node, self.endpoint.address[0]):
            self._move_into_tunnel(key)
        if self._listener is not None and self._windows is not None and (key != self._key or self._windows.full):
            self._stop_accepting()
            self._stored.close(self._key, self._listener)
            self._listener = None
        if self._listener is None and node.host:
            self._open(key)
        self.endpoint = None
        if self._listener is not None and self._windows is not None and node.address:
            self.endpoint = PeerEndpoint((node.address, self._listener.getsockname()[1]), self._windows.epoch)

    def _open(self, key: str) -> None:
        """Take over the previous gateway process's listener and anti-replay windows, or create new ones."""
        if inherited := self._stored.inherited.pop(key, None):
            self._listener, self._windows = socket.socket(fileno=inherited[0]), ConnectionWindows(inherited[1])
        elif opened := listening.listen(self._context.hosts.node, socket.AF_INET):
            self._listener, self._windows = opened[0], ConnectionWindows.create(os.urandom(EPOCH_SIZE))
            self._stored.store(key, [self._listener.fileno(), self._windows.fd])
        else:
            return
        self._windows.close_fd()
        self._start_accepting(key, self._listener)

    def _start_accepting(self, key: str, listener: socket.socket) -> None:
        self._key, self._listener = key, listener
        self._acceptor = self._context.acceptor(listener, self._admit)
        self._acceptor.start()

    def _move_into_tunnel(self, key: str) -> None:
        """Move the listener to the WireGuard address. The old port stays open a while, so that no connect fails."""
        old_key, old_listener, acceptor, windows = self._key, self._listener, self._acceptor, self._windows
        if not (old_listener and acceptor and windows):
            return
        if not (opened := listening.listen(self._context.hosts.node, socket.AF_INET)):
            return

        def close() -> None:
            acceptor.stop()
            self._stored.close(old_key, old_listener)

        self._windows = windows.copy()
        self._stored.store(key, [opened[0].fileno(), self._windows.fd])
        self._windows.close_fd()
        self._start_accepting(key, opened[0])
        self._context.loop.call_later(listening.TUNNEL_OVERLAP, close)

    def _stop_accepting(self) -> None:
        if self._acceptor is not None:
            self._acceptor.stop()

    def hand_over(self) -> None:
        """Stop accepting. The supervisor's copy keeps the port open for the next gateway process."""
        if self._listener is not None:
            self._stop_accepting()
            self._listener.close()

    def _admit(self, sock: _socket.socket, host: str, _port: int) -> None:
        inbound = Inbound(self._context, sock, partial(self._parse, host), partial(self._connect, sock), log_rejection)
        self._context.egress.headers.read(inbound)

    def _parse(self, source: str, data: bytes) -> tuple[int, tuple[Header, bool]]:
        """Verify a client's header. Return the bytes consumed, the header, and whether the client is non-blocking."""
        size, ring = proxy2.size(data), self._context.hosts.ring
        if len(data) <= size:
            raise Truncated(size + 1)
        if ring is None or self.endpoint is None or self._windows is None:
            raise Stale("this host is not an egress gateway now")
        decoded = proxy2.decode(data)
        header = verify(data, ring, egress.row(self.endpoint, decoded.server, decoded.server_port), self._windows)
        if self._windows.full:
            self._on_windows_full()
        if header.party.outside:
            raise MalformedHeader("a header without a program")
        check_source(self._context.table, source, header.party)
        return size + 1, (header, data[size : size + 1] == egress.NONBLOCKING)

    def _connect(self, client: _socket.socket, request: tuple[Header, bool]) -> None:
        header, nonblocking = request
        address = unpack(header.server), header.server_port
        recently_reachable = nonblocking and time.monotonic() < self._reachable_until.get(address, 0.0)
        if not is_established(client):  # the client gave up while it was in the accept queue
            client.close()
        elif rule := self._policy.denial(header.party, header.server, header.server_port, TCP):
            _refuse(client, errno.EACCES, rule)
        elif not self._context.egress.make_room():
            _refuse(client, errno.ENOBUFS)
        else:
            try:
                server = outbound_socket(address[0], socket.SOCK_STREAM, header.party.uid)
            except OSError as error:
                _refuse(client, error.errno or errno.ENOBUFS)
                return
            connect = _OutboundConnect(self._context, client, server, partial(self._record_result, address))
            connect.start(address, nonblocking, recently_reachable)

    def _record_result(self, address: _Address, code: int) -> None:
        """Update the cache of reachable destinations with the errno of a connect, which is 0 for success."""
        self._reachable_until.pop(address, None)
        if not code:
            self._reachable_until[address] = time.monotonic() + REACHABLE_TTL


class _OutboundConnect:
    """One connect() to an outside destination. `on_result` receives its errno, unless the client gives up first."""

    def __init__(
        self, context: Context, client: _socket.socket, server: socket.socket, on_result: Callable[[int], None]
    ) -> None:
        self._context, self._client, self._server, self._on_result = context, client, server, on_result
        self._timer, self._reported_success = 0, False
        self._waiting: WaitingClient | None = None

    def start(self, address: _Address, nonblocking: bool, recently_reachable: bool) -> None:
        loop = self._context.loop
        self._context.egress.dialing += 1
        self._client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        code = self._server.connect_ex(address)
        if code != errno.EINPROGRESS:
            self._finish(code)
        elif not is_connecting(self._server):
            self._check_progress(0)
        else:
            _reply(self._client, egress.ACKNOWLEDGED)
            loop.watch(self._server.fileno(), select.EPOLLOUT, self._check_progress)
            self._waiting = WaitingClient(loop, self._client, self._abort, may_half_close=False)
            if recently_reachable:
                self._timer = loop.call_later(_EARLY_SUCCESS_DELAY, self._report_success_early)
            elif nonblocking:
                self._timer = loop.call_later(egress.NONBLOCKING_WAIT, lambda: self._finish(errno.ETIMEDOUT))

    def _report_success_early(self) -> None:
        """Report success early. The program then has the socket, so a FIN from it may be a half-close."""
        assert self._waiting is not None
        loop = self._context.loop
        self._reported_success = True
        _reply(self._client, 0)
        self._waiting.stop()
        self._waiting = WaitingClient(loop, self._client, self._abort, may_half_close=True)
        self._timer = loop.call_later(LAST_TIMEOUT, lambda: self._finish(errno.ETIMEDOUT))

    def _check_progress(self, _events: int) -> None:
        if not is_connecting(self._server):
            self._finish(self._server.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))

    def _stop_waiting(self) -> None:
        context = self._context
        context.egress.dialing -= 1
        context.loop.cancel(self._timer)
        context.loop.forget(self._server.fileno())
        if self._waiting is not None:
            self._waiting.stop()

    def _abort(self) -> None:
        self._stop_waiting()
        reset(self._server)
        reset(self._client)

    def _finish(self, code: int) -> None:
        """Report the connect's errno `code` to the client, and splice the sockets if it is 0."""
        context = self._context
        self._stop_waiting()
        self._on_result(code)
        if code:
            context.counters.add("gateway_refused")
            self._server.close()
            if self._reported_success:
                reset(self._client)
            else:
                _refuse(self._client, code)
            return
        if not self._reported_success:
            _reply(self._client, 0)
        context.counters.add("gateway_out")
        context.egress.splices.join(self._client, self._server)


def _reply(client: _socket.socket, code: int, rule: str = "") -> None:
    with suppress(OSError):  # the client is gone; the next use of its socket will notice
        client.send(egress.reply(code, rule), socket.MSG_DONTWAIT)


def _refuse(client: _socket.socket, code: int, rule: str = "") -> None:
    _reply(client, code, rule)
    client.close()
