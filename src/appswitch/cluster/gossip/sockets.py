"""The gossip's sockets: a UDP and a TCP listener on one port, and TCP connections for one request and its response."""

import asyncio
import errno
import ipaddress
import socket
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from appswitch.cluster.gossip.effect import Stream
from appswitch.cluster.gossip.refused import Rejected
from appswitch.cluster.gossip.settings import Address
from appswitch.cluster.gossip.stream_framing import Reader
from appswitch.cluster.gossip.wire import Message
from appswitch.linux.sockets.sockopt import IP_FREEBIND, IPV6_FREEBIND

_READ_SIZE = 65536
_RECEIVE_BUFFER = 1 << 20  # bytes; a burst of broadcasts should fit
_BACKLOG = 128
_MAX_BIND_ATTEMPTS = 32


class StreamClosed(Exception):
    """The peer closed the connection before it had sent a complete message."""


#: The ways in which a TCP exchange can fail. A timeout is an OSError.
STREAM_ERRORS = (OSError, Rejected, StreamClosed)


@dataclass(eq=False, repr=False)
class Connections:
    """Reads messages from TCP connections, and limits the total bytes buffered for all of them."""

    _new_reader: Callable[[], Reader]
    _on_rejected: Callable[[Rejected], None]
    _max_bytes: int
    _buffered: int = 0

    async def request(self, stream: Stream) -> Message:
        """Send the stream's request and return the response. Raises one of `STREAM_ERRORS` on failure."""
        async with asyncio.timeout_at(stream.deadline):
            with await connect(stream.to) as connection:
                try:
                    await asyncio.get_running_loop().sock_sendall(connection, stream.data)
                    message, _ = await self.read(connection)
                    return message
                except ConnectionError:
                    raise StreamClosed from None  # the peer was reachable, but rejected us

    async def read(self, connection: socket.socket) -> tuple[Message, AESGCM | None]:
        """Read one message, and return it with the key that decrypted it. Raises one of `STREAM_ERRORS`."""
        loop = asyncio.get_running_loop()
        reader = self._new_reader()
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
                if (message := reader.feed(data)) is not None:
                    return message, reader.cipher
        except Rejected as refused:
            self._on_rejected(refused)
            raise
        finally:
            self._buffered -= buffered


async def connect(to: Address) -> socket.socket:
    """Connect to a numeric address, or to the first address of a host name that accepts. Raises OSError on failure."""
    loop = asyncio.get_running_loop()
    try:
        candidates: list[tuple[int, Any]] = [(_family_of(to[0]), to)]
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


def _family_of(address: str) -> socket.AddressFamily:
    """Return AF_INET or AF_INET6. Raises ValueError if the address is not numeric."""
    version = ipaddress.ip_address(address.partition("%")[0]).version
    return socket.AF_INET if version == 4 else socket.AF_INET6


def check_reachable(address: str) -> None:
    """Raise ValueError if other hosts could not use this address to reach this one."""
    parsed = ipaddress.ip_address(address)
    if parsed.is_unspecified or parsed.is_multicast or (parsed.version == 6 and parsed.is_link_local):
        raise ValueError(f"{address} is not an address at which other hosts can reach this one: advertise another")


def open_pair(address: Address, *, freebind: bool = False) -> tuple[socket.socket, socket.socket]:
    """Return a UDP and a listening TCP socket; port 0 picks one for both. `freebind` allows an absent address."""
    for _ in range(_MAX_BIND_ATTEMPTS):
        listener = _bind_socket(socket.SOCK_STREAM, address, freebind)
        port = listener.getsockname()[1]
        try:
            datagrams = _bind_socket(socket.SOCK_DGRAM, (address[0], port), freebind)
        except OSError as error:
            listener.close()
            if address[1] == 0 and error.errno == errno.EADDRINUSE:
                continue
            raise
        listener.listen(_BACKLOG)
        return datagrams, listener
    raise OSError(errno.EADDRINUSE, "no port is free for both UDP and TCP")


def _bind_socket(kind: socket.SocketKind, address: Address, freebind: bool) -> socket.socket:
    family = _family_of(address[0])
    sock = socket.socket(family, kind | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    try:
        if kind == socket.SOCK_STREAM:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        else:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            if freebind:
                sock.setsockopt(socket.IPPROTO_IPV6, IPV6_FREEBIND, 1)
        elif freebind:
            sock.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
        sock.bind(address)
    except BaseException:
        sock.close()
        raise
    return sock
