"""Sends and answers the probes that test a tunnel from end to end.

Each switch answers at a *probe port* of its tunnel address. That port is chosen like those of services, so a firewall
treats them alike. By TCP, a request is a 2-byte length and that many bytes, and the answer repeats it. By UDP, a
datagram that begins with "?" is answered by one of the same size. If a host has found no free probe port, its switch
answers a padded gossip ping, and its kernel an ICMP echo request.

A request of length 0 that is followed by padding is a *keepalive*. It is answered by a reset, so the whole exchange
takes four packets.
"""

import asyncio
import errno
import random
import socket
import struct
from collections.abc import Sequence
from contextlib import ExitStack, suppress

from appswitch.cluster import keys
from appswitch.cluster.gossip import stream_framing, wire
from appswitch.cluster.gossip.seal import SealingKeys
from appswitch.linux.sockets.ports import bind_in
from appswitch.linux.sockets.sockopt import IP_FREEBIND, IP_MTU_DISCOVER
from appswitch.model.secure.tunnel import MIN_MTU
from appswitch.model.secure.tunnel_health import ProbeOutcome

#: In seconds. It allows for one lost handshake, which WireGuard repeats after 5 s.
TIMEOUT = 6.0
#: Packets may be as large as the device's MTU, whatever the route says (ip(7)).
_PMTUDISC_PROBE = 3
#: The bytes of an IP header, alone and with that of UDP or ICMP.
_IP_HEADER, _HEADERS = 20, 28
_ECHO_REQUEST, _ECHO_REPLY = 8, 0
#: The size of a datagram that every path carries.
_TINY = 64
#: With the headers of IP and TCP, including timestamps, this fills the smallest packet that a tunnel must carry.
_KEEPALIVE = bytes(MIN_MTU - 52)
#: A size has failed once it went unanswered in this many rounds in which a tiny datagram, sent after it, was answered.
_CONFIRMATIONS, _MAX_ROUNDS, _ROUND_TIMEOUT = 3, 5, 0.5
#: The limits on attempts to bind the port, and on incoming probes over TCP. Further probes are closed.
_MAX_BIND_ATTEMPTS, _MAX_CLIENTS = 32, 256
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)


class ProbeServer:
    """Answers the probes of other hosts at this host's tunnel `address`."""

    def __init__(self, address: str) -> None:
        self._address, self._clients = address, 0
        self._servers: list[asyncio.Server] = []
        #: The probe port, or 0 if none is open.
        self.port = 0

    async def open(self, previous_port: int, port_range: tuple[int, int]) -> None:
        """Listen in the range, if possible at the port that other hosts already know. Raises OSError."""
        ranges = [(previous_port, previous_port)] if port_range[0] <= previous_port <= port_range[1] else []
        for ports in ranges + [port_range] * _MAX_BIND_ATTEMPTS:
            with suppress(OSError), ExitStack() as on_failure:
                listener = on_failure.enter_context(self._bind(socket.SOCK_STREAM, ports))
                port = listener.getsockname()[1]
                datagrams = on_failure.enter_context(self._bind(socket.SOCK_DGRAM, (port, port)))
                self._servers.append(await asyncio.start_server(self._serve, sock=listener))
                _save_packets(listener)  # after listen(), which would undo it; connections inherit it
                asyncio.get_running_loop().add_reader(datagrams, _echo, datagrams)
                self.port = port
                on_failure.pop_all()
                return
        raise OSError(errno.EADDRINUSE, "all ports are in use")

    async def stand_in(self, port: int) -> None:
        """Also accept connections at a port that the switch will use later, so that others can test it now."""
        with suppress(OSError):
            listener = self._bind(socket.SOCK_STREAM, (port, port))
            self._servers.append(await asyncio.start_server(self._serve, sock=listener))

    def _bind(self, kind: socket.SocketKind, ports: tuple[int, int]) -> socket.socket:
        with ExitStack() as on_failure:
            sock = on_failure.enter_context(socket.socket(socket.AF_INET, kind | socket.SOCK_NONBLOCK))
            sock.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
            if kind == socket.SOCK_STREAM:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            else:
                sock.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, _PMTUDISC_PROBE)
            bind_in(sock, self._address, ports)
            on_failure.pop_all()
        return sock

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._clients += 1
        try:
            async with asyncio.timeout(TIMEOUT):
                if self._clients <= _MAX_CLIENTS:
                    length = await reader.readexactly(2)
                    if size := int.from_bytes(length):
                        writer.write(length + await reader.readexactly(size))
                        await reader.read(1)  # the client closes first
        except OSError, EOFError:
            pass
        finally:
            self._clients -= 1
            writer.transport.abort()


def _save_packets(sock: socket.socket) -> None:
    """Make a TCP socket send its acknowledgments together with data, and close by a single reset."""
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)


def _echo(sock: socket.socket) -> None:
    with suppress(OSError):
        data, source = sock.recvfrom(1 << 16)
        if data.startswith(b"?"):
            sock.sendto(b"!" + data[1:], source)


def padded_request(size: int) -> bytes:
    """Return a request for a probe port. Its answer is equally long."""
    return size.to_bytes(2) + bytes(size)


def padded_ping(size: int, name: str, label: str, secret: bytes) -> bytes:
    """Return a request for the gossip port, which only the member `name` answers. `secret` is the cluster's key."""
    ping = wire.encode(wire.Ping(random.getrandbits(31), name)) + bytes(size)
    return stream_framing.seal(ping, label.encode(), SealingKeys([keys.derive(secret, keys.GOSSIP)]))


async def keepalive(address: tuple[str, int]) -> ProbeOutcome:
    """Test with few bytes that the switch at this probe port receives a packet of the minimum MTU, and can answer."""
    return await exchange(address, _KEEPALIVE, 1, expects_reset=True)


async def exchange(
    address: tuple[str, int],
    request: bytes = b"",
    answer_size: int = 0,
    timeout: float = TIMEOUT,
    *,
    expects_reset: bool = False,
) -> ProbeOutcome:
    """Connect by TCP, send the request, and wait for `answer_size` bytes or, with `expects_reset`, for a reset."""
    loop, is_connected = asyncio.get_running_loop(), False
    family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as sock:
            _save_packets(sock)
            async with asyncio.timeout(timeout):
                await loop.sock_connect(sock, address)
                is_connected = True
                await loop.sock_sendall(sock, request)
                while answer_size > 0:
                    if not (data := await loop.sock_recv(sock, 1 << 16)):
                        return ProbeOutcome.SILENT
                    answer_size -= len(data)
    except TimeoutError:
        return ProbeOutcome.SILENT if is_connected else ProbeOutcome.TIMED_OUT
    except OSError as error:
        if is_connected and expects_reset and error.errno == errno.ECONNRESET:
            return ProbeOutcome.ANSWERED
        return ProbeOutcome.SILENT if is_connected else ProbeOutcome.REFUSED
    return ProbeOutcome.ANSWERED


async def measure(address: str, port: int, sizes: Sequence[int]) -> int | None:
    """Implement `path_mtu.Measure` for descending `sizes`, with the probe port, or with ICMP if `port` is 0."""
    loop, identifier = asyncio.get_running_loop(), random.getrandbits(15)
    kind, protocol = (socket.SOCK_DGRAM, 0) if port else (socket.SOCK_RAW, socket.IPPROTO_ICMP)
    head = (
        b"?" if port else struct.pack("!BxHH", _ECHO_REQUEST, ~((_ECHO_REQUEST << 8) + identifier) & 0xFFFF, identifier)
    )
    largest = confirmations = 0

    async def receive() -> int:
        """Return the size of the next answer, with its headers."""
        while True:
            data = await loop.sock_recv(sock, 1 << 16)
            if port:
                return len(data) + _HEADERS
            if struct.unpack_from("!B3xH", data.ljust(_HEADERS), _IP_HEADER) == (_ECHO_REPLY, identifier):
                return len(data)

    with suppress(OSError), socket.socket(socket.AF_INET, kind | socket.SOCK_NONBLOCK, protocol) as sock:
        sock.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, _PMTUDISC_PROBE)
        sock.connect((address, port))
        for _ in range(_MAX_ROUNDS):
            for size in (*(size for size in sizes if size > largest), _TINY):
                with suppress(BlockingIOError):
                    sock.send(head.ljust(size - (_HEADERS if port else _IP_HEADER), b"\0"))
            with suppress(TimeoutError):
                async with asyncio.timeout(_ROUND_TIMEOUT):
                    while (size := await receive()) != _TINY:
                        largest = max(largest, size if size in sizes else 0)
                        if largest == sizes[0]:
                            return largest
                    confirmations += 1
            if confirmations == _CONFIRMATIONS:
                return largest
    return None


def send_datagram(address: str, port: int) -> bool:
    """Make WireGuard send a packet to a host. Return False if this host's firewall forbids that."""
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sock:
            sock.sendto(b"", (address, port))
    except OSError as error:
        return error.errno != errno.EPERM
    return True
