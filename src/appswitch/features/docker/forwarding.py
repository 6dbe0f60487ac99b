"""Forwards TCP connections in the proxy's main thread: from the copy to its containers, and from those to its parts.

The proxy runs with the options of a forwarder, so for it `localhost` is the machine's. The unspecified address still
leads to the copy's own.
"""

import _socket
import errno
import os
import queue
import socket
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any

from appswitch.features.docker.ports import Place
from appswitch.features.forward.dial import Dial
from appswitch.gateway.splice import Splices
from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.events.event_loop import EventLoop
from appswitch.peer import tcp

_Address = tuple[str, int]
_BACKLOG = 65535  # the kernel lowers it to net.core.somaxconn
_OWN_LOCALHOST = ("0.0.0.0", "::")
#: The number of clients at gateways that are checked at once. Further ones wait.
_MAX_CHECKS = 4


class PortForwarding:
    """The listeners and connections of one copy. Other threads than that of `loop` call the public methods."""

    def __init__(self, loop: EventLoop) -> None:
        self._loop = loop
        self._splices = Splices(loop)
        self._has_ipv6 = socket.has_dualstack_ipv6()
        self._targets: Mapping[Place, _Address] = {}
        self._reserved: set[Place] = set()
        self._published: dict[Place, Acceptor] = {}
        self._at_gateways: dict[_Address, Acceptor] = {}
        self._checks = ThreadPoolExecutor(_MAX_CHECKS)
        self._calls = queue.SimpleQueue[Callable[[], None]]()
        self._wake_up = os.eventfd(0)
        loop.on_readable(self._wake_up, self._run_calls)

    def publish(self, targets: Mapping[Place, _Address], reserved: Collection[Place]) -> dict[Place, str]:
        """Lead exactly these ports of the copy to addresses of the machine. Return why some could not be opened.

        The `reserved` ones are bound for a moment. The switch remembers that, and never leads them to a host port.
        """
        return self._in_loop(partial(self._publish, targets, reserved))

    def is_free(self, place: Place) -> bool:
        """Return whether neither a container nor a part has a port of the copy."""
        try:
            self._bind(place).close()
        except OSError as error:
            return error.errno != errno.EADDRINUSE
        return not any(
            other.port == place.port and (other == place or "" in (other.address, place.address))
            for other in self._targets
        )

    def serve_gateway(self, address: _Address, fd: int, admits: Callable[[str, str], bool]) -> None:
        """Lead a listener of the machine to the copy's same port. `admits` judges a gateway and a client's address."""

        def check(client: _socket.socket, peer: str) -> None:
            if admits(address[0], peer):
                self._in_loop(partial(self._connect, client, _OWN_LOCALHOST, address[1]))
            else:
                tcp.reset(client)

        def listen() -> None:
            self._close(self._at_gateways.pop(address, None))
            self._at_gateways[address] = self._accept(fd, lambda client, peer: self._checks.submit(check, client, peer))

        self._in_loop(listen)

    def close_gateway(self, address: _Address) -> None:
        self._in_loop(lambda: self._close(self._at_gateways.pop(address, None)))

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
        self._targets = targets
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
                    sock.listen(_BACKLOG)
                    self._published[place] = self._accept(sock.detach(), partial(self._on_client, place))
            except OSError as error:
                failures[place] = "a part has it" if error.errno == errno.EADDRINUSE else str(error.strerror)
        return failures

    def _bind(self, place: Place) -> socket.socket:
        """Return a socket that is bound to a port of the copy. Raises OSError."""
        is_dual = not place.address and self._has_ipv6
        sock = socket.socket(socket.AF_INET6 if is_dual or ":" in place.address else socket.AF_INET)
        try:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if is_dual:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            sock.bind(place)
        except OSError:
            sock.close()
            raise
        return sock

    def _accept(self, fd: int, on_client: Callable[[_socket.socket, str], object]) -> Acceptor:
        def on_accept(client_fd: int, peer: Any) -> None:
            on_client(tcp.socket_of(client_fd), peer[0])

        os.set_blocking(fd, False)
        acceptor = Acceptor(self._loop, fd, on_accept)
        acceptor.start()
        return acceptor

    def _close(self, acceptor: Acceptor | None) -> None:
        if acceptor is not None:
            acceptor.stop()
            os.close(acceptor.fd)

    def _on_client(self, place: Place, client: _socket.socket, _peer: str) -> None:
        address, port = self._targets[place]
        self._connect(client, [address], port)

    def _connect(self, client: _socket.socket, addresses: Sequence[str], port: int) -> None:
        """Join a client to the first of these addresses that accepts, or else reset it."""

        def on_result(server: _socket.socket | None, _code: int) -> None:
            if server is None:
                tcp.reset(client)
            else:
                self._splices.join(client, server)

        Dial(self._loop, addresses, port, on_result).try_next()
