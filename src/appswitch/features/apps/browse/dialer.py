"""The dialer's process: a program of the copy that connects the proxy's clients to where they ask.

Standard input is a SOCK_SEQPACKET socket, on which each message of the proxy brings one client's descriptor. The
process exits when the proxy or the runner does. It imports everything at its start, so that no upgrade affects it.
"""

import _socket
import errno
import os
import resource
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import NoReturn

from appswitch.features.apps.browse import socks, tasks, upstream
from appswitch.features.apps.browse.socks import SocksTarget
from appswitch.features.apps.browse.upstream import UpstreamProxies, UpstreamProxy
from appswitch.gateway.splice import Splices
from appswitch.header import http_connect
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.process import forked
from appswitch.linux.sockets.fd_passing import receive_with_fds
from appswitch.peer.tcp import socket_of
from appswitch.switch.processes import set_process_name

#: Seconds for each step of a client's handshake, and for the answer of a company's proxy.
_TIMEOUT = 150.0
#: Seconds after which a silent client gets a tunnel through a company's proxy, because its server may speak first.
_SILENCE = 5.0
#: A request with a longer head gets a tunnel through a company's proxy.
_MAX_HEAD_SIZE = 1 << 18
_STDIN, _STDOUT = 0, 1


def main() -> NoReturn:
    forked.run_and_exit("the dialer", _run)


def _run() -> None:
    set_process_name("appswitch-dial")
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    loop, proxy = EventLoop(), socket.socket(fileno=_STDIN)
    sockets, splices, proxies = tasks.Sockets(loop), Splices(loop), UpstreamProxies(os.environ)

    def on_message() -> None:
        data, fds = receive_with_fds(proxy, max_fds=1)
        if not data:
            os._exit(0)
        for fd in fds:
            tasks.start(_Handshake(sockets, proxies, socket_of(fd)).run(splices))

    loop.on_readable(_STDIN, on_message)
    loop.watch(_STDOUT, 0, lambda _: os._exit(0))  # it hangs up if the runner is killed
    while True:
        loop.turn()


class _Handshake:
    """Takes one client from its greeting to a connection with its server. The private methods raise OSError."""

    def __init__(self, sockets: tasks.Sockets, proxies: UpstreamProxies, client: _socket.socket) -> None:
        self._sockets = sockets
        self._proxies = proxies
        self._client = client
        #: What the client has sent, and has been neither parsed nor passed on.
        self._data = b""
        #: Closes the sockets if the handshake fails.
        self._undo = ExitStack()

    async def run(self, splices: Splices) -> None:
        with suppress(OSError), self._undo:
            self._undo.callback(self._client.close)
            self._client.setblocking(False)
            await self._parse(socks.parse_greeting)
            await self._answer(socks.ACCEPTED)
            destination = await self._parse(socks.parse_request)
            if self._proxies.may_apply(destination):
                server = await self._through_proxy(destination)
            else:
                server = await self._directly(destination)
            await self._sockets.send(server, self._data, _TIMEOUT)
            splices.join(self._client, server, is_client_prepared=True)
            self._undo.pop_all()

    async def _parse[T](self, parser: Callable[[bytes], tuple[T, bytes] | None]) -> T:
        """Read until the parser has a whole message, and return that."""
        try:
            while (parsed := parser(self._data)) is None:
                self._data += await self._sockets.receive(self._client, _TIMEOUT)
        except socks.SocksRefusal as refusal:
            await self._answer(refusal.answer)
            raise ConnectionAbortedError from None
        message, self._data = parsed
        return message

    async def _answer(self, data: bytes) -> None:
        await self._sockets.send(self._client, data, _TIMEOUT)

    async def _connect(self, host: str, port: int) -> _socket.socket:
        server = await self._sockets.connect(host, port)
        self._undo.callback(server.close)
        return server

    async def _directly(self, destination: SocksTarget) -> _socket.socket:
        try:
            server = await self._connect(*destination)
        except OSError as error:
            await self._answer(socks.reply(error.errno or errno.EIO))
            raise
        await self._answer(socks.reply(0))
        return server

    async def _through_proxy(self, destination: SocksTarget) -> _socket.socket:
        await self._answer(socks.reply(0))  # only the client's first bytes tell what the proxy is to be asked
        with suppress(TimeoutError):
            while upstream.may_become_request(self._data) and len(self._data) < _MAX_HEAD_SIZE:
                self._data += await self._sockets.receive(self._client, _SILENCE)
        is_plain = upstream.is_plain_request(self._data)
        proxy = self._proxies.for_plain if is_plain else self._proxies.for_tunnels
        if proxy is None:
            return await self._connect(*destination)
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
        response = http_connect.ResponseReader()
        try:
            await self._sockets.send(server, proxy.tunnel_request(destination), _TIMEOUT)
            while not response.status:
                data = await self._sockets.receive(server, _TIMEOUT, flags=socket.MSG_PEEK)
                server.recv(response.feed(data))  # the rest may be the server's greeting
        except ValueError as error:
            _report(f"the proxy {proxy.server.endpoint} cannot be used for {destination.host}: {error}")
            raise ConnectionAbortedError from None
        if not 200 <= response.status < 300:
            _report(f"the proxy {proxy.server.endpoint} answered {response.status} for {destination.host}")
            raise ConnectionRefusedError


def _report(text: str) -> None:
    """Write a problem to the copy's log. The runner drops repetitions."""
    os.write(_STDOUT, f"{text}\n".encode())
