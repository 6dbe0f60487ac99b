"""Socket I/O for the gossip's TCP connections, which usually carry one request and one response."""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Callable
from typing import Any

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from appswitch.gossip.effect import Stream
from appswitch.gossip.refused import Rejected
from appswitch.gossip.settings import Address
from appswitch.gossip.sockets import family_of
from appswitch.gossip.stream_framing import Reader
from appswitch.gossip.wire import Message

_READ_SIZE = 65536


class StreamClosed(Exception):
    """The peer closed the connection before it had sent a complete message."""


class Connections:
    """Reads messages from TCP connections, and limits the total bytes buffered for all of them."""

    def __init__(self, reader: Callable[[], Reader], refuse: Callable[[Rejected], None], max_bytes: int) -> None:
        """`reader` creates the parser for one connection. `refuse` receives the error of each rejected message."""
        self._reader = reader
        self._refuse = refuse
        self._max_bytes = max_bytes
        self._buffered = 0

    async def request(self, stream: Stream) -> Message:
        """Send the stream's request and return the response. Raises OSError, TimeoutError, Rejected or StreamClosed."""
        async with asyncio.timeout_at(stream.deadline):
            connection = await connect(stream.to)
            try:
                await asyncio.get_running_loop().sock_sendall(connection, stream.data)
                message, _ = await self.read(connection)
                return message
            except ConnectionError:
                raise StreamClosed from None  # the peer was reachable, but rejected us
            finally:
                connection.close()

    async def read(self, connection: socket.socket) -> tuple[Message, AESGCM | None]:
        """Read one message, and return it with the key that decrypted it. Raises OSError, Rejected or StreamClosed."""
        loop = asyncio.get_running_loop()
        reader = self._reader()
        buffered = 0
        try:
            while True:
                data = await loop.sock_recv(connection, _READ_SIZE)
                if not data:
                    raise StreamClosed
                buffered += len(data)
                self._buffered += len(data)
                if self._buffered > self._max_bytes:
                    raise Rejected("busy", "too many streams at a time")
                message = reader.feed(data)
                if message is not None:
                    return message, reader.cipher
        except Rejected as refused:
            self._refuse(refused)
            raise
        finally:
            self._buffered -= buffered


async def connect(to: Address) -> socket.socket:
    """Connect to a numeric address, or to the first address of a host name that accepts. Raises OSError on failure."""
    loop = asyncio.get_running_loop()
    try:
        candidates: list[tuple[int, Any]] = [(family_of(to[0]), to)]
    except ValueError:
        resolved = await loop.getaddrinfo(*to, type=socket.SOCK_STREAM)
        candidates = [(family, address) for family, _, _, _, address in resolved]
    error = OSError(errno.EHOSTUNREACH, "no address")
    for family, address in candidates:
        connection = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
        try:
            await loop.sock_connect(connection, address)
            return connection
        except OSError as failure:
            connection.close()
            error = failure
        except BaseException:
            connection.close()
            raise
    raise error
