"""Sends echo requests on to real addresses, and passes the replies and the routers' errors back.

Each program has a socket for each IP version: in its engine's network for a container, and otherwise in the host's.
Requests to absent neighbours stay in its send buffer for seconds, so the program gets another one when that is full.
As in a NAT, a request gets that socket's identifier and its next sequence number, because the identifiers of different
programs collide. So a program receives only what answers its own requests.
"""

import errno
import random
import select
import socket
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial

from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer
from appswitch.linux.process import credentials
from appswitch.linux.sockets import icmp_errors, ip_header
from appswitch.relay.packets import packets
from appswitch.relay.packets.packets import ICMP, ICMPV6, Packet
from appswitch.relay.ping import echo
from appswitch.relay.program import RelayProgram
from appswitch.relay.socket_queue import QUEUE_FULL
from appswitch.util.limits.bounded_dict import BoundedDict

#: Seconds without a request after which a socket is closed.
IDLE_TIMEOUT = 30.0
#: The most sockets of a program for one IP version. Each buffers about 500 requests. Further requests are lost.
MAX_SOCKETS = 32
#: How many of a socket's latest requests are remembered. An older one gets no reply.
MAX_REQUESTS = 4096
#: How many bytes of a request's data are remembered, to be quoted in an error.
_QUOTED_SIZE = 64
_READS_PER_EVENT = 16


class IcmpSocketsForbidden(Exception):
    """The host's net.ipv4.ping_group_range has no group of the switch."""


@dataclass(eq=False, slots=True)
class _EchoSocket:
    sock: socket.socket
    idle_timer: Timer = field(init=False)
    #: The kernel replaces this unless the socket is a raw one.
    identifier: bytes = field(default_factory=lambda: random.randbytes(2))
    sequence: int = 0
    #: The start of each request, by the packed address to which it was sent, followed by its new sequence number.
    requests: dict[bytes, Packet] = field(default_factory=lambda: BoundedDict(MAX_REQUESTS))

    def request_for(self, address: bytes, message: bytes) -> Packet | None:
        """Return the request that an echo message from or to this address belongs to."""
        if self.sock.type == socket.SOCK_RAW and message[4:6] != self.identifier:  # it receives everybody's messages
            return None
        return self.requests.get(address + message[6 : echo.HEADER_SIZE])

    def has_room(self) -> bool:
        """Return whether at least half of the send buffer is free."""
        poller = select.poll()
        poller.register(self.sock, select.POLLOUT)
        return any(events & select.POLLOUT for _, events in poller.poll(0))


class EchoForwarder:
    def __init__(self, loop: EventLoop) -> None:
        self._loop = loop
        #: By program and protocol. The last one is in use.
        self._sockets: dict[tuple[RelayProgram, int], list[_EchoSocket]] = {}

    def send(self, program: RelayProgram, request: Packet, address: bytes) -> None:
        """Send a request to a packed address of its family. Raises IcmpSocketsForbidden or OSError.

        If a queue is full, the program is not told, as on any network.
        """
        sockets = self._sockets.get((program, request.protocol), [])
        own = sockets[-1] if sockets else self._open(program, request.protocol)
        if self._try_to_send(program, own, request, address) or own.has_room():  # the device's queue may be full
            return
        if (other := next((each for each in sockets if each.has_room()), None)) is not None:
            sockets.remove(other)
            sockets.append(other)
        elif len(sockets) < MAX_SOCKETS:
            other = self._open(program, request.protocol)
        if other is not None:
            self._try_to_send(program, other, request, address)

    def _try_to_send(self, program: RelayProgram, own: _EchoSocket, request: Packet, address: bytes) -> bool:
        """Send a request from this socket. Return False if a queue is full. Raises OSError."""
        own.idle_timer.start(IDLE_TIMEOUT)
        own.sequence = (own.sequence + 1) & 0xFFFF
        sequence = own.sequence.to_bytes(2)
        body = own.identifier + sequence + request.transport[echo.HEADER_SIZE :]
        control = ip_header.control_messages(own.sock, packets.traffic_class(request), packets.hop_limit(request.raw))
        message = echo.message(echo.REQUEST[request.protocol], body)
        send = partial(own.sock.sendmsg, [message], control, 0, (packets.text(address), 0))
        try:
            send()
        except OSError as error:
            if error.errno in QUEUE_FULL:
                return False
            if not self._read_errors(program, own):  # otherwise the error may concern an earlier request
                raise
            send()
        quoted = request.raw[: request.l4_offset + echo.HEADER_SIZE + _QUOTED_SIZE]
        own.requests[address + sequence] = replace(request, raw=quoted)
        return True

    def _open(self, program: RelayProgram, protocol: int) -> _EchoSocket:
        sock = _new_socket(program, protocol)
        try:
            icmp_errors.receive_errors(sock)
            ip_header.receive_hop_limit(sock)
            own = _EchoSocket(sock)
            own.idle_timer = Timer(self._loop, partial(self._close, program, protocol, own))
            self._loop.watch(sock.fileno(), select.EPOLLIN, partial(self._on_events, program, own))
        except OSError:
            sock.close()
            raise
        self._sockets.setdefault((program, protocol), []).append(own)
        return own

    def _on_events(self, program: RelayProgram, own: _EchoSocket, events: int) -> None:
        if events & select.EPOLLERR:
            self._read_errors(program, own)
        sock = own.sock
        with suppress(OSError):  # nothing more to read
            for _ in range(_READS_PER_EVENT):
                message, control, _, sender = sock.recvmsg(1 << 16, ip_header.CONTROL_SIZE)
                if sock.type == socket.SOCK_RAW and sock.proto == ICMP:  # only there, the IP header comes too
                    message = message[(message[0] & 15) * 4 :]
                request = own.request_for(_packed(sock, sender[0]), message)
                if request is not None and message.startswith(echo.REPLY[sock.proto]):
                    program.write(echo.reply(request, message[echo.HEADER_SIZE :], ip_header.hop_limit_in(control)))

    def _read_errors(self, program: RelayProgram, own: _EchoSocket) -> bool:
        """Pass on the ICMP errors in the socket's error queue. Return whether that had any entry."""
        errors = icmp_errors.read(own.sock, _READS_PER_EVENT)
        for error in errors:
            request = own.request_for(_packed(own.sock, error.destination[0]), error.quoted)
            if request is not None and error.sender:
                kind = error.type, error.code
                mtu = error.mtu if error.errno == errno.EMSGSIZE else 0
                program.write(packets.icmp_error(request, kind, kind, mtu, error.sender))
        return bool(errors)

    def detach(self, program: RelayProgram) -> None:
        for protocol in (ICMP, ICMPV6):
            for own in list(self._sockets.get((program, protocol), ())):
                self._close(program, protocol, own)

    def _close(self, program: RelayProgram, protocol: int, own: _EchoSocket) -> None:
        sockets = self._sockets[program, protocol]
        sockets.remove(own)
        if not sockets:
            del self._sockets[program, protocol]
        own.idle_timer.cancel()
        self._loop.forget(own.sock.fileno())
        own.sock.close()


def _new_socket(program: RelayProgram, protocol: int) -> socket.socket:
    """Create a socket that belongs to the program's user. Only containers and root's programs may get a raw one."""

    def create(kind: int) -> socket.socket:
        family = socket.AF_INET if protocol == ICMP else socket.AF_INET6
        return socket.socket(family, kind | socket.SOCK_NONBLOCK, protocol)

    if program.engine_socket is not None:
        with program.outer_network():
            return create(socket.SOCK_RAW)
    with suppress(PermissionError):
        return credentials.create_as(program.owner, partial(create, socket.SOCK_DGRAM))
    if program.owner.uid == 0:
        with suppress(PermissionError):
            return credentials.create_as(program.owner, partial(create, socket.SOCK_RAW))
    raise IcmpSocketsForbidden


def _packed(sock: socket.socket, host: str) -> bytes:
    return socket.inet_pton(sock.family, host.partition("%")[0])
