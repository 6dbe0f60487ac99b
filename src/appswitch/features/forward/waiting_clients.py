"""Holds the clients of `forward --via` while its link is down, and drops those that give up.

Without the forwarder, such a client would have failed to connect, so its request must not be executed later. A
half-close looks the same as a close, so that client is reset too.
"""

import _socket
import select
import socket
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.sockets.sockopt import SO_RCVLOWAT
from appswitch.linux.sockets.tcp import reset

#: Seconds for which a client waits for a lost link. That is about as long as TCP retries a handshake.
_CLIENT_TIMEOUT = 120.0
#: A close arrives only after the data before it. This SO_RCVLOWAT makes the kernel take as much as net.ipv4.tcp_rmem
#: allows, whereas SO_RCVBUF has a far lower limit.
_ALL_DATA = 1 << 30
#: Seconds between two warnings about dropped clients.
_WARNING_INTERVAL = 10.0


class _WaitingClient(NamedTuple):
    forward: int
    timers: tuple[int, int]


class WaitingClients:
    """The clients that wait for the link to `via`."""

    def __init__(self, loop: EventLoop, via: str, warn: Callable[[str], None]) -> None:
        self._loop = loop
        self._via = via
        self._warn = warn
        self._next_warning = 0.0
        self._clients: dict[_socket.socket, _WaitingClient] = {}

    def __len__(self) -> int:
        return len(self._clients)

    def add(self, index: int, client: _socket.socket, grace: float) -> None:
        """Take a client of the forward with this index. For `grace` seconds, it stays even if it closes."""
        client.setsockopt(socket.SOL_SOCKET, SO_RCVLOWAT, _ALL_DATA)
        watch = self._loop.call_later(grace, partial(self._watch, client))
        timeout = self._loop.call_later(_CLIENT_TIMEOUT, partial(self._drop, client, "had waited too long"))
        self._clients[client] = _WaitingClient(index, (watch, timeout))

    def take_all(self) -> list[tuple[int, _socket.socket]]:
        """Hand over the clients in the order of their arrival, each with the index of its forward."""
        clients = [(waiting.forward, client) for client, waiting in self._clients.items()]
        for _, client in clients:
            self._remove(client)
            client.setsockopt(socket.SOL_SOCKET, SO_RCVLOWAT, 1)
        return clients

    def _watch(self, client: _socket.socket) -> None:
        self._loop.watch(client.fileno(), select.EPOLLRDHUP, lambda _: self._drop_if_closed(client))

    def _drop_if_closed(self, client: _socket.socket) -> None:
        poll = select.poll()
        poll.register(client, select.POLLRDHUP)
        if poll.poll(0):  # the event may be that of an earlier descriptor with this number
            self._drop(client, "had closed its connection")

    def _drop(self, client: _socket.socket, reason: str) -> None:
        self._remove(client)
        reset(client)
        if self._loop.now() >= self._next_warning:
            self._next_warning = self._loop.now() + _WARNING_INTERVAL
            self._warn(f"dropped a client that {reason} while the link to {self._via} was down: its data was not sent")

    def _remove(self, client: _socket.socket) -> None:
        self._loop.forget(client.fileno())
        for timer in self._clients.pop(client).timers:
            self._loop.cancel(timer)
