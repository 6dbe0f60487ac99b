"""The dialer's process: a program of the copy that connects the proxy's clients to where they ask.

Standard input is a SOCK_SEQPACKET socket, on which each message of the proxy brings one client's descriptor. A thread
does that client's handshake and connect, and the main thread then forwards its data. The process exits when the proxy
or the runner does. It imports everything at its start, so that an upgrade cannot affect it.
"""

from __future__ import annotations

import _socket
import errno
import os
import queue
import resource
import socket
import threading
from contextlib import ExitStack, closing, suppress
from functools import partial
from typing import NoReturn

from appswitch.features.apps.browse import socks, upstream
from appswitch.features.apps.browse.socks import Destination
from appswitch.features.apps.browse.upstream import UpstreamProxies, UpstreamProxy
from appswitch.features.forward.dial import Dial
from appswitch.features.forward.resolver import addresses_of
from appswitch.gateway.splice import Splices
from appswitch.header import http_connect
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.process import forked
from appswitch.linux.sockets.fd_passing import receive_with_fds
from appswitch.peer.tcp import socket_of
from appswitch.switch.processes import set_process_name

#: The number of clients that may be connecting at once. Further ones wait.
MAX_CONNECTING = 1024
#: Seconds for each message of a client's handshake, and for the answer of a company's proxy.
_CLIENT_TIMEOUT, _UPSTREAM_TIMEOUT = 30.0, 150.0
#: Seconds after which a silent client gets a tunnel through a company's proxy, because its server may speak first.
_SILENCE = 5.0
_MAX_HEAD_SIZE = 1 << 18
#: The number of different problems with a company's proxy that are reported.
_MAX_REPORTS = 16
_STDIN, _STDOUT = 0, 1


def main() -> NoReturn:
    forked.run_and_exit("the dialer", lambda: _Dialer().run())


class _Dialer:
    def __init__(self) -> None:
        self._loop = EventLoop()
        self._splices = Splices(self._loop)
        self._proxies = UpstreamProxies(os.environ)
        self._reported: set[str] = set()
        self._slots = threading.Semaphore(MAX_CONNECTING)
        self._connected = queue.SimpleQueue[tuple[_socket.socket, _socket.socket]]()
        self._has_connected = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_SEMAPHORE)

    def run(self) -> None:
        set_process_name("appswitch-dial")
        hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
        for fd in (_STDIN, _STDOUT):  # these hang up when the proxy or the runner exits
            self._loop.watch(fd, 0, lambda _: os._exit(0))
        self._loop.on_readable(self._has_connected, self._join)
        threading.Thread(target=self._receive_clients, daemon=True).start()
        while True:
            self._loop.turn()

    def _join(self) -> None:
        os.eventfd_read(self._has_connected)
        client, server = self._connected.get()
        try:
            self._splices.join(client, server, is_client_prepared=True)
        except OSError:
            client.close()
            server.close()

    def _receive_clients(self) -> None:
        proxy = socket.socket(fileno=_STDIN)
        while self._slots.acquire():
            data, fds = receive_with_fds(proxy, max_fds=1)
            if not data:
                os._exit(0)
            if not (fds and self._start_thread(socket_of(fds[0]))):  # descriptors or threads have run out
                self._slots.release()

    def _start_thread(self, client: _socket.socket) -> bool:
        try:
            threading.Thread(target=self._serve, args=(client,), daemon=True).start()
        except RuntimeError:
            client.close()
            return False
        return True

    def _serve(self, client: _socket.socket) -> None:
        """Take a client through its handshake, and pass it to the main thread. Close it if that fails."""
        try:
            server = self._handshake(client)
            client.setblocking(False)
        except OSError:
            client.close()
        else:
            self._connected.put((client, server))
            os.eventfd_write(self._has_connected, 1)
        finally:
            self._slots.release()

    def _handshake(self, client: _socket.socket) -> _socket.socket:
        """Return the connection that the client has asked for. Raises OSError."""
        client.settimeout(_CLIENT_TIMEOUT)
        read = partial(_read_exactly, client)
        try:
            socks.read_greeting(read)
            client.sendall(socks.ACCEPTED)
            destination = socks.read_request(read)
        except socks.Unsupported as refusal:
            client.sendall(refusal.answer)
            raise ConnectionAbortedError from None
        if self._proxies.may_apply(destination):
            client.sendall(socks.reply(0))  # only the client's first bytes tell what the proxy is to be asked
            return self._through_proxy(destination, _first_bytes(client))
        try:
            server = _connect(destination)
        except OSError as error:
            client.sendall(socks.reply(error.errno or errno.EIO))
            raise
        return _or_close(server, partial(client.sendall, socks.reply(0)))

    def _through_proxy(self, destination: Destination, data: bytes) -> _socket.socket:
        """Return a connection on which `data` has been sent to the destination. Raises OSError."""
        is_plain = upstream.is_plain_request(data)
        proxy = self._proxies.for_plain if is_plain else self._proxies.for_tunnels
        if proxy is None:
            server = _connect(destination)
        elif is_plain:
            server = self._connect_to_proxy(proxy)
            data = proxy.plain_request(destination, data)
        else:
            server = self._connect_to_proxy(proxy)
            _or_close(server, partial(self._open_tunnel, server, proxy, destination))
        return _or_close(server, partial(server.sendall, data))

    def _connect_to_proxy(self, proxy: UpstreamProxy) -> _socket.socket:
        try:
            return _connect(Destination(proxy.server.host, proxy.server.port))
        except OSError as error:
            self._report(f"cannot reach the proxy {proxy.server.endpoint}: {error.strerror}")
            raise

    def _open_tunnel(self, server: _socket.socket, proxy: UpstreamProxy, destination: Destination) -> None:
        response = http_connect.ResponseReader()
        try:
            server.sendall(proxy.tunnel_request(destination))
            while not response.status and (data := server.recv(http_connect.MAX_RESPONSE, socket.MSG_PEEK)):
                server.recv(response.feed(data))  # the rest may be the server's greeting
        except ValueError as error:
            self._report(f"the proxy {proxy.server.endpoint} cannot be used: {error}")
        if response.status // 100 == 2:
            return
        if response.status:
            self._report(f"the proxy {proxy.server.endpoint} answered {response.status} for {destination.host}")
        raise ConnectionRefusedError

    def _report(self, text: str) -> None:
        """Write a problem to the copy's log, once."""
        if text not in self._reported and len(self._reported) < _MAX_REPORTS:
            self._reported.add(text)
            os.write(_STDOUT, f"{text}\n".encode())


def _or_close(server: _socket.socket, step: partial[None]) -> _socket.socket:
    """Run a step, and return the server's socket. Close that if the step raises an exception."""
    with ExitStack() as undo:
        undo.callback(server.close)
        step()
        undo.pop_all()
    return server


def _read_exactly(client: _socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        if not (piece := client.recv(size - len(data))):
            raise ConnectionAbortedError
        data += piece
    return data


def _first_bytes(client: _socket.socket) -> bytes:
    """Return what a client sends first, which for HTTP includes the head of its request. Raises OSError."""
    client.settimeout(_SILENCE)
    data = b""
    with suppress(TimeoutError):
        while not data or (upstream.may_become_request(data) and len(data) < _MAX_HEAD_SIZE):
            if not (piece := client.recv(_MAX_HEAD_SIZE)):
                raise ConnectionAbortedError
            data += piece
    return data


def _connect(destination: Destination) -> _socket.socket:
    """Return a blocking connection to the first of a host's addresses that accepts. Raises OSError."""
    if not (addresses := addresses_of(destination.host)):
        raise OSError(errno.EHOSTUNREACH, "its name does not resolve")
    results: list[tuple[_socket.socket | None, int]] = []
    with closing(EventLoop()) as loop:
        Dial(loop, addresses, destination.port, lambda sock, code: results.append((sock, code))).try_next()
        while not results:
            loop.turn()
    server, code = results[0]
    if server is None:
        raise OSError(code, os.strerror(code))
    server.settimeout(_UPSTREAM_TIMEOUT)
    return server
