"""sock_diag(7) for UDP in one network namespace: who takes a datagram, what is bound, and when that ends.

UDP has no listen(): what the kernel would do with a datagram is asked of the kernel.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux import netlink_frames as frames

_BY_FAMILY = 20
_ALL, _ESTABLISHED = 0xFFFFFFFF, 1  # all states; TCP_ESTABLISHED
_V6ONLY = 11  # INET_DIAG_SKV6ONLY
_SOL_NETLINK, _ADD_MEMBERSHIP = 270, 1
_DESTROYED = (2, 4)  # SKNLGRP_INET_UDP_DESTROY, SKNLGRP_INET6_UDP_DESTROY

_QUESTION = struct.Struct("=BBBBI")
_ID = struct.Struct("!HH16s16s")
_INTERFACE, _LOOPBACK = struct.Struct("=I"), 1
_ANY_COOKIE = b"\xff" * 8
# struct inet_diag_msg: 4 bytes (the second is the state), then the socket's id (ports, addresses, interface, cookie)
_PORT_AT, _ADDRESS_AT, _INTERFACE_AT, _COOKIE_AT, _ATTRIBUTES_AT = 4, 8, 40, 44, 72


class UdpSocket(NamedTuple):
    """A UDP socket that has a port. `address` is packed; `dual`: an IPv6 one that takes IPv4 too."""

    cookie: int
    address: bytes
    port: int
    dual: bool
    connected: bool


class UdpDiag:
    """On a socket that sock_diag.open_socket gave in that namespace and that nobody else reads; not closed here.

    `ended` is called when it is heard that UDP sockets were destroyed, whatever was asked then.
    """

    def __init__(self, netlink: socket.socket) -> None:
        self.socket = netlink
        self.ended: Callable[[], None] = lambda: None
        self._number = 0
        #: By port, the interface that a socket was bound to at the last `bound`: only a lookup that names it finds it.
        self._interfaces: dict[int, int] = {}

    def takes(self, source: bytes, source_port: int, destination: bytes, port: int) -> bool:
        """Has the kernel a socket for a datagram with these (packed) addresses? None is delivered for it."""
        family = socket.AF_INET if len(source) == 4 else socket.AF_INET6
        question = _QUESTION.pack(family, socket.IPPROTO_UDP, 0, 0, _ALL)
        question += _ID.pack(source_port, port, source, destination)
        question += _INTERFACE.pack(self._interfaces.get(port, 0)) + _ANY_COOKIE
        # Without an answer the datagram itself must find out.
        return all(kind != frames.ERROR for kind, _ in self._ask(frames.REQUEST, question))

    def bound(self) -> list[UdpSocket]:
        """Those that have a port, of both families."""
        found = []
        self._interfaces = {}
        for family in (socket.AF_INET, socket.AF_INET6):
            question = _QUESTION.pack(family, socket.IPPROTO_UDP, 0, 0, _ALL) + bytes(40) + _ANY_COOKIE
            for kind, body in self._ask(frames.DUMP, question):
                if kind != _BY_FAMILY:
                    continue
                (port,) = struct.unpack_from("!H", body, _PORT_AT)
                if (interface := _INTERFACE.unpack_from(body, _INTERFACE_AT)[0]) > _LOOPBACK:
                    self._interfaces[port] = interface
                low, high = struct.unpack_from("=II", body, _COOKIE_AT)
                address = body[_ADDRESS_AT : _ADDRESS_AT + (4 if family == socket.AF_INET else 16)]
                dual = family == socket.AF_INET6 and frames.attributes(body, _ATTRIBUTES_AT).get(_V6ONLY) == b"\0"
                found.append(UdpSocket(low | high << 32, address, port, dual, body[1] == _ESTABLISHED))
        return found

    def watch_ends(self) -> None:
        """From now on the socket is readable when a UDP socket was destroyed."""
        for group in _DESTROYED:
            with suppress(OSError):
                self.socket.setsockopt(_SOL_NETLINK, _ADD_MEMBERSHIP, group)

    def hear(self) -> None:
        """Take in what was told of destroyed sockets."""
        heard = False
        while True:
            try:
                self.socket.recv(4096, socket.MSG_DONTWAIT)
            except BlockingIOError:
                break
            except OSError:
                pass  # too much was told at a time
            heard = True
        if heard:
            self.ended()

    def _ask(self, flags: int, question: bytes) -> Iterator[tuple[int, bytes]]:
        """The answers, which are there as soon as the question was sent; what is told between them is noted."""
        self.hear()
        self._number = self._number % 0xFFFF + 1
        self.socket.send(frames.pack(_BY_FAMILY, flags, question, self._number))
        while True:
            try:
                data = self.socket.recv(1 << 16, socket.MSG_DONTWAIT)
            except BlockingIOError:
                return
            except OSError:
                self.ended()
                continue
            for kind, number, body in frames.messages(data):
                if number != self._number:
                    self.ended()
                elif kind == frames.DONE:
                    return
                else:
                    yield kind, body
                    if flags == frames.REQUEST:
                        return
