"""Forwards the datagrams of one UDP port, and their replies, in an event loop."""

import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from appswitch.linux.events.event_loop import EventLoop

#: Gets a client's address, and a function to call in the loop with that client's server, or with None to refuse it.
FindServer = Callable[[str, Callable[[tuple[str, int] | None], None]], object]
#: Beyond this number of clients, the one that has sent nothing for longest gets no further replies.
_MAX_CLIENTS = 512
#: The number of datagrams that wait while a client's server is being found. Further ones are dropped.
_MAX_WAITING = 64
_MAX_SIZE = 65535


class DatagramPort:
    """Owns the bound socket `sock`. Each client has its own socket to the server, which tells the replies apart."""

    def __init__(self, loop: EventLoop, sock: socket.socket, find_server: FindServer) -> None:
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
            data, client = self._sock.recvfrom(_MAX_SIZE)
        except OSError:
            return
        if (way := self._clients.pop(client, None)) is None:
            if len(self._clients) >= _MAX_CLIENTS:
                self._forget(next(iter(self._clients)))
            self._clients[client] = waiting = [data]
            self._find_server(client[0], partial(self._connect, client, waiting))
            return
        self._clients[client] = way
        if isinstance(way, socket.socket):
            with suppress(OSError):
                way.send(data)
        elif len(way) < _MAX_WAITING:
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
            self._sock.sendto(way.recv(_MAX_SIZE), client)

    def _forget(self, client: object) -> None:
        if isinstance(way := self._clients.pop(client), socket.socket):
            self._loop.forget(way.fileno())
            way.close()
