"""The dialer's process: a program of the copy that connects the proxy's clients to where they ask.

Standard input is a SOCK_SEQPACKET socket, on which each message of the proxy brings one client's descriptor. The
process exits when the proxy or the runner does. It imports everything at its start, so that no upgrade affects it.
"""

import _socket
import asyncio
import errno
import os
import resource
import select
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import NamedTuple, NoReturn

from appswitch.features.apps.browse import connections, pages, requests, socks, upstream
from appswitch.features.apps.browse.connections import Connector
from appswitch.features.apps.browse.guard import GuardedConnection, PageGuard
from appswitch.features.apps.browse.socks import SocksTarget
from appswitch.features.apps.browse.upstream import UpstreamProxies, UpstreamProxy
from appswitch.features.forward.resolver import addresses_of
from appswitch.linux.events.async_loop import AsyncLoop
from appswitch.linux.process import forked
from appswitch.linux.process.processes import set_process_name
from appswitch.linux.sockets import tcp_queues
from appswitch.linux.sockets.fd_passing import receive_with_fds
from appswitch.linux.sockets.splice import Splices
from appswitch.linux.sockets.tcp import END_AT_CLOSE, socket_of
from appswitch.model.apps import opening_http
from appswitch.peer.header import http_connect

#: Seconds for each step of a client's handshake, and for the answer of a company's proxy.
_TIMEOUT = 150.0
#: Seconds after which a silent client gets a tunnel through a company's proxy, because its server may speak first.
_SILENCE = 5.0
#: A request with a longer head gets a tunnel through a company's proxy.
_MAX_HEAD_SIZE = 1 << 18
_STDIN, _STDOUT = 0, 1


class _DialerParts(NamedTuple):
    """What all clients share."""

    loop: AsyncLoop
    connector: Connector
    proxies: UpstreamProxies
    guard: PageGuard
    splices: Splices


def main() -> NoReturn:
    forked.run_and_exit("the dialer", lambda: AsyncLoop().run(_serve))


async def _serve(loop: AsyncLoop) -> None:
    set_process_name("appswitch-dial")
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    proxy, connector, has_ended = socket.socket(fileno=_STDIN), Connector(loop), asyncio.Event()
    own_addresses = addresses_of(socket.gethostname())  # a program's hostname is its virtual IP
    guard = PageGuard(connector, own_addresses, pages.trusted_hosts(os.environ), _report)
    parts = _DialerParts(loop, connector, UpstreamProxies(os.environ), guard, Splices(loop))

    def on_message() -> None:
        data, fds = receive_with_fds(proxy, max_fds=1)
        if not data:
            has_ended.set()
        for fd in fds:
            loop.start(_WindowClient(parts, socket_of(fd)).run())

    loop.on_readable(_STDIN, on_message)
    loop.watch(_STDOUT, 0, lambda _: has_ended.set())  # it hangs up if the runner is killed
    await has_ended.wait()


class _WindowClient:
    """Takes one client from its greeting to a connection with its server. The private methods raise OSError."""

    def __init__(self, parts: _DialerParts, client: _socket.socket) -> None:
        self._parts = parts
        self._client = client
        #: What the client has sent, and has been neither parsed nor passed on.
        self._data = b""
        self._has_local_server = False
        #: Closes the sockets, unless `Splices` has taken them.
        self._undo = ExitStack()

    async def run(self) -> None:
        _, _, proxies, guard, splices = self._parts
        with suppress(OSError), self._undo:
            self._undo.callback(self._client.close)
            self._client.setblocking(False)
            await self._parse(socks.parse_greeting)
            await self._answer(socks.ACCEPTED)
            destination = await self._parse(socks.parse_request)
            if proxies.may_apply(destination):
                server = await self._through_proxy(destination)
            else:
                server = await self._directly(destination)
            if self._has_local_server:
                await GuardedConnection(guard, destination, self._client, server, self._data).run(splices)
                return
            guard.note_outside(destination.host)
            async with asyncio.timeout(_TIMEOUT):
                await connections.send(server, self._data)
            splices.join(self._client, server, is_client_prepared=True)
            self._undo.pop_all()

    async def _parse[T](self, parser: Callable[[bytes], tuple[T, bytes] | None]) -> T:
        """Read until the parser has a whole message, and return that."""
        try:
            while (parsed := parser(self._data)) is None:
                self._data += await connections.expect(self._client, _TIMEOUT)
        except socks.SocksRefusal as refusal:
            await self._answer(refusal.answer)
            raise ConnectionAbortedError from None
        message, self._data = parsed
        return message

    async def _answer(self, data: bytes) -> None:
        await connections.send(self._client, data)

    async def _connect(self, host: str, port: int) -> _socket.socket:
        """Connect. If the client closes first and has left no data for the server, cancel this task and its lookup."""
        loop, fd, task = self._parts.loop, self._client.fileno(), asyncio.current_task()
        assert task is not None

        def on_hang_up(_events: int) -> None:
            loop.forget(fd)
            if not self._data and not tcp_queues.unread(self._client):
                task.cancel()

        loop.watch(fd, select.EPOLLRDHUP, on_hang_up)
        try:
            server = await self._parts.connector.connect(host, port)
        finally:
            loop.forget(fd)
        self._undo.callback(server.close)
        return server

    async def _connect_to_server(self, destination: SocksTarget) -> _socket.socket:
        server = await self._connect(*destination)
        self._has_local_server = self._parts.guard.is_local(destination.host, server.getpeername()[0])
        return server

    async def _directly(self, destination: SocksTarget) -> _socket.socket:
        try:
            server = await self._connect_to_server(destination)
        except OSError as error:
            if error.errno == errno.ECONNREFUSED and destination in self._parts.guard.reached_servers:
                await self._explain_absence(destination)
            else:
                await self._answer(socks.reply(error.errno or errno.EIO))
            raise
        await self._answer(socks.reply(0))
        return server

    async def _explain_absence(self, destination: SocksTarget) -> None:
        """Give a navigation to a server that has stopped a page which reloads. Any other request fails as usual."""
        await self._answer(socks.WITHOUT_SERVER)
        while requests.is_request(self._data) is not False and len(self._data) < _MAX_HEAD_SIZE:
            if (size := requests.head_size(self._data)) is None:
                self._data += await connections.expect(self._client, _SILENCE)
                continue
            if pages.is_navigation(requests.headers_of(self._data[:size])):
                self._client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, END_AT_CLOSE)
                await self._answer(opening_http.server_has_stopped(destination.port).encode(self._data))
            return

    async def _through_proxy(self, destination: SocksTarget) -> _socket.socket:
        await self._answer(socks.reply(0))  # only the client's first bytes tell what the proxy is to be asked
        with suppress(TimeoutError):
            while upstream.may_become_request(self._data) and len(self._data) < _MAX_HEAD_SIZE:
                self._data += await connections.expect(self._client, _SILENCE)
        is_plain = upstream.is_plain_request(self._data)
        proxy = self._parts.proxies.for_plain if is_plain else self._parts.proxies.for_tunnels
        if proxy is None:
            return await self._connect_to_server(destination)
        try:
            server = await self._connect(proxy.server.host, proxy.server.port)
        except OSError as error:
            _report(f"cannot reach the proxy {proxy.server.endpoint}: {error.strerror}")
            raise
        if is_plain:
            self._data = proxy.plain_request(destination, self._data)
        else:
            await self._open_tunnel(server, proxy, destination)
        return server

    async def _open_tunnel(self, server: _socket.socket, proxy: UpstreamProxy, destination: SocksTarget) -> None:
        response, rest = http_connect.ResponseReader(), b""
        try:
            await connections.send(server, proxy.tunnel_request(destination))
            while not response.status:
                data = await connections.expect(server, _TIMEOUT)
                rest = data[response.feed(data) :]
        except ValueError as error:
            _report(f"the proxy {proxy.server.endpoint} cannot be used for {destination.host}: {error}")
            raise ConnectionAbortedError from None
        if not 200 <= response.status < 300:
            _report(f"the proxy {proxy.server.endpoint} answered {response.status} for {destination.host}")
            raise ConnectionRefusedError
        await self._answer(rest)  # the server's greeting


def _report(text: str) -> None:
    """Write a problem to the copy's log. The runner drops repetitions."""
    os.write(_STDOUT, f"{text}\n".encode())
