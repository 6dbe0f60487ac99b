"""Passes datagrams from the loopback of a container's engine namespace to its own loopback, and replies back.

Docker's DNS server sends them, when it forwards to a server at 127.0.0.1. Each client gets a socket in the container's
own namespace, because the container's replies to loopback never leave by its device.
"""

import select
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer
from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.relay.packets import packets
from appswitch.relay.program import RelayProgram

#: Seconds without a datagram after which a client's socket is closed.
_IDLE_TIMEOUT = 30.0
#: The limit on one program's clients. Beyond it, the least recently used gets no more replies.
_MAX_CLIENTS = 256
_READS_PER_EVENT = 64
#: An address at which a server on the wildcard receives, but the relay's own DNS socket at 127.0.0.1 does not.
_BESIDE_RESOLVER = "127.0.0.2"


class _LoopbackClient(NamedTuple):
    sock: socket.socket
    idle_timer: Timer


class LoopbackClients:
    def __init__(self, loop: EventLoop) -> None:
        self._loop = loop
        self._clients: dict[RelayProgram, dict[Any, _LoopbackClient]] = {}

    def forward(
        self,
        program: RelayProgram,
        sender: Any,
        to: tuple[bytes, int],
        payload: bytes,
        reply: Callable[[list[bytes]], None],
    ) -> None:
        """Deliver a datagram to a packed loopback address and port of the program. `reply` gets the answers."""
        assert program.container is not None
        host = packets.text(to[0])
        port = to[1]
        if port == DNS_PORT and not program.container.owns_port_53:  # the relay would get its own query back
            if len(to[0]) != 4:
                return
            host = _BESIDE_RESOLVER
        with suppress(OSError):  # the program has ended, or a buffer is full
            key = sender, to
            client = self._clients.get(program, {}).get(key) or self._open(program, key, host, reply)
            self._clients[program][key] = self._clients[program].pop(key)  # the least recently used one comes first
            client.idle_timer.start(_IDLE_TIMEOUT)
            client.sock.sendto(payload, (host, port))

    def _open(
        self, program: RelayProgram, key: Any, host: str, reply: Callable[[list[bytes]], None]
    ) -> _LoopbackClient:
        if len(self._clients.get(program, ())) >= _MAX_CLIENTS:
            self._close(program, next(iter(self._clients[program])))
        family, own = (socket.AF_INET6, "::1") if ":" in host else (socket.AF_INET, "127.0.0.1")
        with program.own_network():
            sock = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        try:
            sock.bind((own, 0))
        except OSError:
            sock.close()
            raise
        client = _LoopbackClient(sock, Timer(self._loop, partial(self._close, program, key)))
        self._clients.setdefault(program, {})[key] = client
        self._loop.watch(sock.fileno(), select.EPOLLIN, partial(_on_reply, client, reply))
        return client

    def _close(self, program: RelayProgram, key: Any) -> None:
        client = self._clients[program].pop(key)
        if not self._clients[program]:
            del self._clients[program]
        client.idle_timer.cancel()
        self._loop.forget(client.sock.fileno())
        client.sock.close()

    def detach(self, program: RelayProgram) -> None:
        for key in list(self._clients.get(program, ())):
            self._close(program, key)


def _on_reply(client: _LoopbackClient, reply: Callable[[list[bytes]], None], _events: int) -> None:
    with suppress(OSError):  # nothing more to read
        for _ in range(_READS_PER_EVENT):
            reply([client.sock.recv(1 << 16)])
            client.idle_timer.start(_IDLE_TIMEOUT)
