"""Forwards TCP and UDP in the proxy's main thread: from the copy to its containers, and from those to their gateway.

The proxy runs with the options of a forwarder, so for it `localhost` is the machine's. The unspecified address still
leads to the copy's own.
"""

import _socket
import errno
import os
import queue
import socket
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any

from appswitch.features.docker.ports import TCP, Place
from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.sockets import tcp
from appswitch.linux.sockets.dial import Dial
from appswitch.linux.sockets.splice import Splices

_Address = tuple[str, int]
_BACKLOG = 65535  # the kernel lowers it to net.core.somaxconn
#: As the address of a server, this stands for the copy's localhost in both families.
OWN_LOCALHOST = "0.0.0.0"
#: The number of clients at gateways that are checked at once. Further ones wait.
_MAX_CHECKS = 4

#: Gets a client's address, and a function to call in the loop with that client's server, or with None to refuse it.
_FindServer = Callable[[str, Callable[[tuple[str, int] | None], None]], object]
#: Beyond this number of clients, the one that has sent nothing for longest gets no further replies.
_MAX_UDP_CLIENTS = 512
#: The number of datagrams that wait while a client's server is being found. Further ones are dropped.
_MAX_WAITING_DATAGRAMS = 64
_MAX_DATAGRAM_SIZE = 65535


class PortForwarding:
    """The listeners and connections of one copy. Other threads than that of `loop` call the public methods."""

    def __init__(self, loop: EventLoop) -> None:
        self._loop = loop
        self._splices = Splices(loop)
        self._has_ipv6 = socket.has_dualstack_ipv6()
        self._targets: Mapping[Place, _Address] = {}
        self._reserved: set[Place] = set()
        self._published: dict[Place, Acceptor | _DatagramPort] = {}
        self._at_gateways: dict[Place, Acceptor | _DatagramPort] = {}
        self._checks = ThreadPoolExecutor(_MAX_CHECKS)
        self._calls = queue.SimpleQueue[Callable[[], None]]()
        self._wake_up = os.eventfd(0)
        loop.on_readable(self._wake_up, self._run_calls)

    def publish(self, targets: Mapping[Place, _Address], reserved: Collection[Place]) -> dict[Place, str]:
        """Lead exactly these ports of the copy to their targets. Return why some could not be opened.

        The `reserved` ones are bound for a moment. The switch remembers that, and never leads them to a host port.
        """
        return self._in_loop(partial(self._publish, targets, reserved))

    def is_free(self, place: Place) -> bool:
        """Return whether neither a container nor a part has a port of the copy."""
        try:
            self._bind(place).close()
        except OSError as error:
            return error.errno != errno.EADDRINUSE
        return not any(map(place.overlaps, self._targets))

    def serve_gateway(self, place: Place, fd: int, find_server: Callable[[str], _Address | None]) -> None:
        """Serve a socket that is bound at a gateway. `find_server` gets a client's address, and may block or refuse."""

        def check(peer: str, on_result: Callable[[_Address | None], None]) -> None:
            self._checks.submit(lambda: self._in_loop(partial(on_result, find_server(peer))))

        def listen() -> None:
            self._close(self._at_gateways.pop(place, None))
            self._at_gateways[place] = self._serve(place, fd, check)

        self._in_loop(listen)

    def close_gateway(self, place: Place) -> None:
        self._in_loop(lambda: self._close(self._at_gateways.pop(place, None)))

    def _in_loop[Result](self, function: Callable[[], Result]) -> Result:
        """Call a function in the loop's thread, and wait for its result."""
        future = Future[Result]()
        self._calls.put(lambda: future.set_result(function()))
        os.eventfd_write(self._wake_up, 1)
        return future.result()

    def _run_calls(self) -> None:
        os.eventfd_read(self._wake_up)
        while not self._calls.empty():
            self._calls.get()()

    def _publish(self, targets: Mapping[Place, _Address], reserved: Collection[Place]) -> dict[Place, str]:
        changed = {place.port for place, _ in self._targets.items() ^ targets.items() if place.protocol != TCP}
        self._targets = targets
        for place, listener in (*self._published.items(), *self._at_gateways.items()):
            if isinstance(listener, _DatagramPort) and place.port in changed:
                listener.forget_clients()
        for place in self._published.keys() - targets.keys():
            self._close(self._published.pop(place))
        for place in set(reserved) - self._reserved - targets.keys():
            with suppress(OSError):  # a part has it
                self._bind(place).close()
                self._reserved.add(place)
        failures = {}
        for place in targets.keys() - self._published.keys():
            try:
                with self._bind(place) as sock:
                    if place.protocol == TCP:
                        sock.listen(_BACKLOG)
                    self._published[place] = self._serve(place, sock.detach(), partial(self._find_target, place))
            except OSError as error:
                failures[place] = "a part has it" if error.errno == errno.EADDRINUSE else str(error.strerror)
        return failures

    def _bind(self, place: Place) -> socket.socket:
        """Return a socket that is bound to a port of the copy. Raises OSError."""
        is_dual = not place.address and self._has_ipv6
        family = socket.AF_INET6 if is_dual or ":" in place.address else socket.AF_INET
        sock = socket.socket(family, socket.SOCK_STREAM if place.protocol == TCP else socket.SOCK_DGRAM)
        try:
            if place.protocol == TCP:  # for UDP, the option would share the port
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if is_dual:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            sock.bind((place.address, place.port))
        except OSError:
            sock.close()
            raise
        return sock

    def _serve(self, place: Place, fd: int, find_server: _FindServer) -> Acceptor | _DatagramPort:
        def on_accept(client_fd: int, peer: Any) -> None:
            find_server(peer[0], partial(self._connect, tcp.socket_of(client_fd)))

        if place.protocol != TCP:
            return _DatagramPort(self._loop, socket.socket(fileno=fd), find_server)
        os.set_blocking(fd, False)
        acceptor = Acceptor(self._loop, fd, on_accept)
        acceptor.start()
        return acceptor

    def _close(self, listener: Acceptor | _DatagramPort | None) -> None:
        if isinstance(listener, _DatagramPort):
            listener.close()
        elif listener is not None:
            listener.stop()
            os.close(listener.fd)

    def _find_target(self, place: Place, _peer: str, on_result: Callable[[_Address | None], None]) -> None:
        on_result(self._targets[place])

    def _connect(self, client: _socket.socket, target: _Address | None) -> None:
        """Join a client to a server, or else reset it."""

        def on_result(server: _socket.socket | None, _code: int) -> None:
            if server is None:
                tcp.reset(client)
            else:
                self._splices.join(client, server)

        if target is None:
            tcp.reset(client)
        else:
            address, port = target
            Dial(self._loop, [address, "::"] if address == OWN_LOCALHOST else [address], port, on_result).try_next()


class _DatagramPort:
    """Forwards the datagrams of one UDP port, and their replies. Owns the bound socket `sock`.

    Each client has its own socket to the server, which tells the replies apart.
    """

    def __init__(self, loop: EventLoop, sock: socket.socket, find_server: _FindServer) -> None:
        self._loop = loop
        self._sock = sock
        self._find_server = find_server
        #: By each client's address, that socket or the datagrams that wait for it. The latest sender is last.
        self._clients: dict[Any, socket.socket | list[bytes]] = {}
        sock.setblocking(False)
        loop.on_readable(sock.fileno(), self._on_datagram)

    def forget_clients(self) -> None:
        """Find each client's server again at its next datagram."""
        for client in list(self._clients):
            self._forget(client)

    def close(self) -> None:
        self.forget_clients()
        self._loop.forget(self._sock.fileno())
        self._sock.close()

    def _on_datagram(self) -> None:
        try:
            data, client = self._sock.recvfrom(_MAX_DATAGRAM_SIZE)
        except OSError:
            return
        if (way := self._clients.pop(client, None)) is None:
            if len(self._clients) >= _MAX_UDP_CLIENTS:
                self._forget(next(iter(self._clients)))
            self._clients[client] = waiting = [data]
            self._find_server(client[0], partial(self._connect, client, waiting))
            return
        self._clients[client] = way
        if isinstance(way, socket.socket):
            with suppress(OSError):
                way.send(data)
        elif len(way) < _MAX_WAITING_DATAGRAMS:
            way.append(data)

    def _connect(self, client: object, waiting: list[bytes], server: tuple[str, int] | None) -> None:
        if self._clients.get(client) is not waiting:
            return
        del self._clients[client]
        if server is None:
            return
        with suppress(OSError):  # the datagrams are lost, as UDP allows
            self._clients[client] = way = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
            self._loop.on_readable(way.fileno(), partial(self._on_reply, client, way))
            way.connect(server)
            for data in waiting:
                way.send(data)

    def _on_reply(self, client: Any, way: socket.socket) -> None:
        with suppress(OSError):
            self._sock.sendto(way.recv(_MAX_DATAGRAM_SIZE), client)

    def _forget(self, client: object) -> None:
        if isinstance(way := self._clients.pop(client), socket.socket):
            self._loop.forget(way.fileno())
            way.close()
