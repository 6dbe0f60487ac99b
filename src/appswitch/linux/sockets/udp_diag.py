"""Queries the UDP sockets of one network namespace with sock_diag(7), and reports when any is destroyed.

UDP has no listen() to trap, so the relay asks the kernel which ports are bound and whether a datagram has a receiver.
"""

import errno
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux.network import netlink_frames as frames

_BY_FAMILY = 20
_ALL_STATES, _ESTABLISHED = 0xFFFFFFFF, 1  # all states; TCP_ESTABLISHED
_V6ONLY = 11  # INET_DIAG_SKV6ONLY
_SOL_NETLINK, _ADD_MEMBERSHIP = 270, 1
_DESTROY_GROUPS = (2, 4)  # SKNLGRP_INET_UDP_DESTROY, SKNLGRP_INET6_UDP_DESTROY

_REQUEST_HEADER = struct.Struct("=BBBBI")  # inet_diag_req_v2: family, protocol, extensions, padding, states
_LOOKUP = struct.Struct("=BBxxIHH16s16sI8s")  # the same with a socket's ports, addresses, interface and cookie
_KIND_AND_SEQUENCE = struct.Struct("=4xH2xI")  # of nlmsghdr
_HEADER_SIZE = 16  # of nlmsghdr
_INTERFACE, _LOOPBACK = struct.Struct("=I"), 1
_ANY_COOKIE = b"\xff" * 8
# Offsets in struct inet_diag_msg. Its second byte is the socket's state.
_PORT_OFFSET, _ADDRESS_OFFSET, _INTERFACE_OFFSET, _COOKIE_OFFSET, _UID_OFFSET, _ATTRIBUTES_OFFSET = 4, 8, 40, 44, 64, 72


class UdpSocket(NamedTuple):
    """A bound UDP socket. `address` is packed, and `dual` means that it is an IPv6 socket that receives IPv4 too."""

    cookie: int
    address: bytes
    port: int
    dual: bool
    connected: bool
    uid: int = 0


class UdpDiag:
    """Queries one namespace through a socket from `sock_diag.open_socket`. The caller owns it, and must not read it.

    `on_destroyed` is called when a UDP socket's destruction is reported, which can happen during any query.
    """

    def __init__(self, netlink: socket.socket) -> None:
        self.socket = netlink
        self.on_destroyed: Callable[[], None] = lambda: None
        self._sequence = 0
        #: Maps a port to the interface that its socket was bound to at the last `bound`. A lookup must name it.
        self._interfaces: dict[int, int] = {}

    def has_receiver(self, source: bytes, source_port: int, destination: bytes, port: int) -> bool:
        """Return whether a socket would receive a datagram with these packed addresses. Nothing is sent to it."""
        return self._look_up(source, source_port, destination, port) is not None

    def receiver_cookie(self, source: bytes, source_port: int, destination: bytes, port: int) -> int:
        """Return the cookie of the socket that would receive such a datagram, or 0 if none is known."""
        if not (reply := self._look_up(source, source_port, destination, port)):
            return 0
        low, high = struct.unpack_from("=II", reply, _HEADER_SIZE + _COOKIE_OFFSET)
        return int(low | high << 32)

    def _look_up(self, source: bytes, source_port: int, destination: bytes, port: int) -> bytes | None:
        """Return the kernel's message about the receiving socket, None if there is none, or b"" if it was lost."""
        family = socket.AF_INET if len(source) == 4 else socket.AF_INET6
        socket_id = socket.htons(source_port), socket.htons(port), source, destination, self._interfaces.get(port, 0)
        request = _LOOKUP.pack(family, socket.IPPROTO_UDP, _ALL_STATES, *socket_id, _ANY_COOKIE)
        for _ in range(2):  # the first reply is lost if notifications have filled the buffer
            self._sequence = self._sequence % 0xFFFF + 1
            self.socket.send(frames.pack(_BY_FAMILY, frames.REQUEST, request, self._sequence), socket.MSG_DONTWAIT)
            while (data := self._receive(400)) is not None:
                kind, sequence = _KIND_AND_SEQUENCE.unpack_from(data) if data else (0, 0)
                if sequence == self._sequence:
                    return None if kind == frames.ERROR else data
                self.on_destroyed()
        return b""  # delivering the datagram will show

    def bound(self) -> list[UdpSocket]:
        """Return all bound UDP sockets, of both families."""
        sockets = []
        self._interfaces = {}
        for family in (socket.AF_INET, socket.AF_INET6):
            request = _REQUEST_HEADER.pack(family, socket.IPPROTO_UDP, 0, 0, _ALL_STATES) + bytes(40) + _ANY_COOKIE
            for kind, body in self._dump(request):
                if kind != _BY_FAMILY:
                    continue
                (port,) = struct.unpack_from("!H", body, _PORT_OFFSET)
                if (interface := _INTERFACE.unpack_from(body, _INTERFACE_OFFSET)[0]) > _LOOPBACK:
                    self._interfaces[port] = interface
                cookie_low, cookie_high = struct.unpack_from("=II", body, _COOKIE_OFFSET)
                address = body[_ADDRESS_OFFSET : _ADDRESS_OFFSET + (4 if family == socket.AF_INET else 16)]
                dual = family == socket.AF_INET6 and frames.attributes(body, _ATTRIBUTES_OFFSET).get(_V6ONLY) == b"\0"
                cookie, (uid,) = cookie_low | cookie_high << 32, struct.unpack_from("=I", body, _UID_OFFSET)
                sockets.append(UdpSocket(cookie, address, port, dual, body[1] == _ESTABLISHED, uid))
        return sockets

    def has_port(self, port: int) -> bool:
        """Return whether any socket is bound to this port, at any address, even a connected one. Raises OSError."""
        socket_id = socket.htons(port), 0, b"", b"", 0
        for family in (socket.AF_INET, socket.AF_INET6):
            if list(self._dump(_LOOKUP.pack(family, socket.IPPROTO_UDP, _ALL_STATES, *socket_id, _ANY_COOKIE))):
                return True
        return False

    def watch_destruction(self) -> None:
        """Subscribe to notifications, so that the socket becomes readable when a UDP socket is destroyed."""
        for group in _DESTROY_GROUPS:
            with suppress(OSError):
                self.socket.setsockopt(_SOL_NETLINK, _ADD_MEMBERSHIP, group)

    def read_notifications(self) -> None:
        """Read all pending notifications, and call `on_destroyed` if there were any. Raises OSError."""
        notified = False
        while self._receive(4096) is not None:
            notified = True
        if notified:
            self.on_destroyed()

    def _receive(self, size: int) -> bytes | None:
        """Return the next datagram, None if there is none, or b"" if notifications overflowed the buffer."""
        try:
            return self.socket.recv(size, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return None
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                raise
            return b""

    def _dump(self, request: bytes) -> Iterator[tuple[int, bytes]]:
        """Send a request and yield its replies, which are available at once. Handle any notifications among them."""
        self.read_notifications()
        self._sequence = self._sequence % 0xFFFF + 1
        self.socket.send(frames.pack(_BY_FAMILY, frames.DUMP, request, self._sequence), socket.MSG_DONTWAIT)
        while (data := self._receive(1 << 16)) is not None:
            if not data:
                self.on_destroyed()
            for kind, sequence, body in frames.messages(data):
                if sequence != self._sequence:
                    self.on_destroyed()
                elif kind == frames.DONE:
                    return
                else:
                    yield kind, body
