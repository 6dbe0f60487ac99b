"""Connects to an outside destination through an HTTP proxy (`--egress-proxy`), and gives the program the socket.

    resolve the proxy ──> connect to each of its addresses ──> send CONNECT ──> read the response's head

All of that runs in the `background`, because the socket is writable long before the tunnel is open.

A tunnel that the proxy is still opening passes to the program's next connect for the same name and port. Node.js gives
each address of a name 250 ms, then closes its socket and tries the next. All lead to the same CONNECT. A connect to an
address that has had the tunnel before is a retry, and gets a new one, because the old may be stuck.
"""

import _socket
import errno
import os
import select
import socket
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from itertools import islice
from typing import NamedTuple

from appswitch.linux.events.timers import Timer, Timers
from appswitch.linux.sockets import tcp
from appswitch.model.address import is_any, is_loopback, is_v4, loopback_like, unpack
from appswitch.model.options import proxy_warnings
from appswitch.model.routing.egress import OUTSIDE
from appswitch.model.routing.host_loopback import SWITCH
from appswitch.model.routing.results import ByProxy, Deny, Direct, Refuse
from appswitch.model.telemetry.flow import FAILED, REFUSED, Flow
from appswitch.peer.dialer import CONNECT_TIMEOUT
from appswitch.peer.gateway_dialer import DESTINATION_TIMEOUT
from appswitch.peer.header import http_connect
from appswitch.peer.header.http_connect import ResponseReader
from appswitch.table.connections.ends import EGRESS
from appswitch.trap.addresses.host_resolver import HostResolver
from appswitch.trap.program import TrappedProgram
from appswitch.trap.transports import detached_egress
from appswitch.trap.transports.detached import DetachedConnect
from appswitch.trap.worker import Worker

#: Seconds to wait for a connection to the proxy's last address.
_LAST_CONNECT_TIMEOUT = 30.0
_MAX_ADDRESSES = 16
#: By status code: the program's errno, and what it means. A proxy's own words might quote the password.
_REFUSALS = {
    403: (errno.EACCES, "it forbids this host or port"),
    407: (errno.EACCES, "it needs a valid user and password"),
    502: (errno.ECONNREFUSED, "it cannot reach the destination"),
    503: (errno.ECONNREFUSED, "it cannot resolve or reach the destination"),
    504: (errno.ETIMEDOUT, "the destination does not answer"),
}
_OTHER_REFUSAL = errno.ECONNREFUSED, "it opens no tunnel"

#: Seconds for which an abandoned tunnel waits for the next connect.
ABANDONED_LIFETIME = 1.0
#: The abandoned tunnels that a worker keeps. Beyond this, the oldest is reset, and its next connect opens another.
MAX_ABANDONED = 256
#: A new connect checks this many of the oldest connects and of the newest for whether the program has closed them.
_CHECKED_CONNECTS = 4


class _Target(NamedTuple):
    """What a tunnel is for: a program, its proxy's address, and the name and port in the request."""

    program: TrappedProgram
    proxy: bytes
    name: str
    port: int


@cache
def _resolver_of(worker: Worker) -> HostResolver:
    return HostResolver(worker.events, worker.settings.upstreams)


@cache
def _tunnels_of(worker: Worker) -> PendingTunnels:
    return PendingTunnels(worker.events)


class ProxyConnect:
    """Does the I/O for one connect() through the program's proxy. `flow` is recorded when it ends."""

    def __init__(self, connect: DetachedConnect, decision: ByProxy, flow: Flow) -> None:
        self._connect = connect
        self._worker = connect.worker
        self._program = connect.program
        self._decision = decision
        self._flow = flow
        self._started_at = connect.started_at
        assert self._program.options.proxies.used is not None
        self._server = self._program.options.proxies.used
        #: The proxy's address that is being tried, and those that are left.
        self._address = b""
        self._untried: list[bytes] = []
        #: Why one of them was skipped.
        self._denial: Deny | None = None
        self._sock: _socket.socket | None = None
        self._handle = 0
        self._timer = Timer(self._worker.events, self._on_timeout)
        #: None until the request is sent.
        self._response: http_connect.ResponseReader | None = None
        self._is_abandoned = False
        self._tunnels = _tunnels_of(self._worker)
        #: The addresses for which the program has had this tunnel.
        self._destinations = {connect.end.peer[0]}
        connect.kind = EGRESS
        connect.abort = self._give_up
        connect.veto = self._check_again

    @property
    def _target(self) -> _Target:
        _, port = self._connect.end.peer
        return _Target(self._program, self._address, self._decision.host, port)

    def start(self) -> None:
        if (address := self._server.address) is not None:
            self._on_addresses([address])
        else:
            _resolver_of(self._worker).resolve(self._server.host, self._on_addresses)

    # Reaching the proxy

    def _on_addresses(self, addresses: Sequence[bytes]) -> None:
        if self._is_abandoned:
            return
        if not addresses:
            self._fail(errno.ENETUNREACH, f"cannot resolve the name of the proxy {self._server.endpoint}")
        elif self._program.options.enforces_allow_list and self._is_to_proxy(addresses):
            self._deny(Deny(proxy_warnings.PROXY_IS_CLOSED, OUTSIDE, outside=True))
        elif self._decision.is_exempt:
            detached_egress.dial(self._connect, *self._connect.end.peer, self._flow)
        else:
            self._untried = [loopback_like(each) if is_any(each) else each for each in addresses[:_MAX_ADDRESSES]]
            self._try_next()

    def _is_to_proxy(self, addresses: Sequence[bytes]) -> bool:
        """Return whether the destination is the proxy itself, which would take the program past its list."""
        destination, port = self._connect.end.peer
        return port == self._server.port and (destination in addresses or self._decision.host == self._server.host)

    def _try_next(self) -> None:
        self._address = self._untried.pop(0)
        try:
            if (reason := self._why_forbidden()) is not None:
                self._denial = Deny(f"the proxy {self._server.endpoint} is forbidden: {reason}", OUTSIDE, outside=True)
                raise PermissionError(errno.EACCES, reason)
            self._open()
        except OSError as error:
            self._on_unreachable(error.errno or errno.ENOBUFS)

    def _why_forbidden(self) -> str | None:
        """Return why the program's user may not have the switch connect to this address, or None. Raises OSError."""
        if self._program.options.proxies.is_default:  # the switch's owner has chosen it
            return None
        address = self._address
        if is_loopback(address) and self._worker.machine_ports.listener(address, self._server.port) == SWITCH:
            return "that port of this machine belongs to AppSwitch"
        decision = self._worker.decisions.decide_for_proxy(self._program, self._server, address)
        if isinstance(decision, Deny):
            return decision.rule
        if isinstance(decision, Refuse):
            return decision.reason
        return None if isinstance(decision, Direct) else "its address belongs to a program under AppSwitch"

    def _open(self) -> None:
        if (tunnel := self._tunnels.take(self._target, self._connect)) is None:
            self._dial()
        else:
            self._sock = tunnel.sock
            self._response = tunnel.response
            self._destinations |= tunnel.destinations
        self._tunnels.add(self._target, self._connect)
        self._wait()

    def _dial(self) -> None:
        family = self._connect.end.family if is_v4(self._address) else socket.AF_INET6
        sock = self._sock = self._connect.new_socket(family)
        if family == socket.AF_INET6:  # the program's own option was about its destination
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        tcp.connect(sock, (unpack(self._address), self._server.port))

    def _wait(self) -> None:
        """Wait for the connection to the proxy, or for its response if the request is sent."""
        assert self._sock is not None
        if self._response is None:
            self._handle = self._worker.events.watch(self._sock.fileno(), self._on_connected, select.EPOLLOUT)
            self._timer.start(CONNECT_TIMEOUT if self._untried else _LAST_CONNECT_TIMEOUT)
        else:
            self._handle = self._worker.events.watch(self._sock.fileno(), self._on_readable)
            self._timer.start(DESTINATION_TIMEOUT)

    def _on_unreachable(self, code: int) -> None:
        self._close()
        self._response = None
        if self._untried:
            self._try_next()
        elif self._denial is not None:
            self._deny(self._denial)
        else:
            self._fail(errno.ENETUNREACH, f"cannot reach the proxy {self._server.endpoint}: {os.strerror(code)}")

    # The handshake

    def _on_connected(self, _events: int) -> None:
        sock = self._sock
        assert sock is not None
        port = self._connect.end.peer[1]
        request = http_connect.request(self._decision.host, port, self._server.user, self._program.proxy_password)
        try:
            if not tcp.is_connected(sock):
                return
            tcp.send_header(sock, request)
        except OSError as error:
            self._on_unreachable(error.errno or errno.ENOBUFS)
            return
        if self._server.address is None:
            _resolver_of(self._worker).prefer(self._server.host, self._address)
        self._response = http_connect.ResponseReader()
        self._worker.events.unwatch(sock, self._handle)
        self._wait()

    def _on_readable(self, _events: int) -> None:
        assert self._sock is not None
        assert self._response is not None
        if not self._connect.is_still_wanted():  # the response stays in the socket for the next connect
            return
        try:
            if not (data := self._sock.recv(http_connect.MAX_RESPONSE, socket.MSG_PEEK)):
                raise ConnectionResetError
            self._sock.recv(self._response.feed(data))  # the rest may be the server's greeting
        except BlockingIOError:
            return
        except OSError:
            self._fail(errno.ECONNRESET, f"the proxy {self._server.endpoint} closed the connection without a response")
        except http_connect.NotHttp as error:
            self._fail(errno.ECONNRESET, f"{self._server.endpoint} is no HTTP proxy: {error}")
        else:
            if self._response.status:
                self._on_status(self._response.status)

    def _on_status(self, status: int) -> None:
        if not 200 <= status < 300:
            code, meaning = _REFUSALS.get(status, _OTHER_REFUSAL)
            self._fail(code, f"the proxy {self._server.endpoint} answered {status}: {meaning}", REFUSED)
        elif code := self._check_again():
            self._close()
            self._connect.fail(code)
        else:
            sock = self._detach()
            assert sock is not None
            self._worker.flows.add(self._flow, self._started_at)
            self._worker.counters.add("egress")
            self._connect.succeed(sock)

    def _on_timeout(self) -> None:
        if self._response is None:
            self._on_unreachable(errno.ETIMEDOUT)
        else:
            self._fail(errno.ETIMEDOUT, f"the proxy {self._server.endpoint} does not answer")

    # The end

    def _check_again(self) -> int:
        """Return EACCES if the allow list or the policy has changed meanwhile and denies this connection, or 0."""
        decision = self._worker.decide(self._program, *self._connect.end.peer)
        if not isinstance(decision, Deny):
            return 0
        self._record_denial(decision)
        return decision.error

    def _deny(self, denial: Deny) -> None:
        self._record_denial(denial)
        self._connect.fail(denial.error)

    def _record_denial(self, denial: Deny) -> None:
        to = self._connect.end.peer
        self._worker.flows.rejected(self._program.identity, denial, to, self._flow, self._started_at)

    def _fail(self, code: int, reason: str, verdict: str = FAILED) -> None:
        self._close()
        self._worker.flows.add(self._flow._replace(verdict=verdict, rule=reason), self._started_at)
        self._connect.fail(code)

    def _give_up(self) -> None:
        self._is_abandoned = True
        if (sock := self._detach()) is not None:
            self._tunnels.keep(AbandonedTunnel(self._target, self._connect, sock, self._response, self._destinations))
        reason = f"the proxy {self._server.endpoint} did not answer before the client gave up"
        self._worker.flows.add(self._flow._replace(verdict=FAILED, rule=reason), self._started_at)

    def _detach(self) -> _socket.socket | None:
        sock = self._sock
        self._sock = None
        self._timer.cancel()
        self._tunnels.discard(self._target, self._connect)
        if sock is not None:
            self._worker.events.unwatch(sock, self._handle)
        return sock

    def _close(self) -> None:
        if (sock := self._detach()) is not None:
            tcp.reset(sock)  # so that the proxy stops connecting


@dataclass(eq=False, slots=True)
class AbandonedTunnel:
    """A connection to the proxy on which none of the program's data has been sent."""

    target: _Target
    connect: DetachedConnect
    sock: _socket.socket
    response: ResponseReader | None  # None until the request is sent
    destinations: set[bytes]  # the addresses for which the program has had it

    def suits(self, connect: DetachedConnect) -> bool:
        return connect.end.peer[0] not in self.destinations and connect.end.options == self.connect.end.options


class PendingTunnels:
    """A worker's connects that wait for a proxy, and the tunnels that such connects have abandoned."""

    def __init__(self, timers: Timers) -> None:
        self._timers = timers
        self._waiting: dict[_Target, dict[DetachedConnect, None]] = {}
        #: The timer of each.
        self._abandoned: dict[AbandonedTunnel, int] = {}

    def add(self, target: _Target, connect: DetachedConnect) -> None:
        self._waiting.setdefault(target, {})[connect] = None

    def discard(self, target: _Target, connect: DetachedConnect) -> None:
        connects = self._waiting.get(target, {})
        connects.pop(connect, None)
        if not connects:
            self._waiting.pop(target, None)

    def keep(self, tunnel: AbandonedTunnel) -> None:
        """Take ownership of a tunnel, and reset it unless a connect takes it soon."""
        if len(self._abandoned) >= MAX_ABANDONED:
            self._reset(next(iter(self._abandoned)))
        self._abandoned[tunnel] = self._timers.call_later(ABANDONED_LIFETIME, lambda: self._reset(tunnel))

    def take(self, target: _Target, connect: DetachedConnect) -> AbandonedTunnel | None:
        """Return a tunnel with which a new connect can continue, or None."""
        waiting = self._waiting.get(target, {})
        for earlier in {*islice(waiting, _CHECKED_CONNECTS), *islice(reversed(waiting), _CHECKED_CONNECTS)}:
            if earlier.end.peer != connect.end.peer:
                earlier.is_still_wanted()  # close() is not trapped, so this is what leads to `keep`
        for tunnel in self._abandoned:
            if tunnel.target == target and tunnel.suits(connect):
                self._timers.cancel(self._abandoned.pop(tunnel))
                return tunnel
        return None

    def _reset(self, tunnel: AbandonedTunnel) -> None:
        self._timers.cancel(self._abandoned.pop(tunnel))
        tcp.reset(tunnel.sock)  # so that the proxy stops connecting
