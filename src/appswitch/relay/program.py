"""An attached program, as the relay knows it."""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Protocol

from appswitch.channel import messages
from appswitch.linux import device, other_namespace
from appswitch.linux.sockopt import SO_COOKIE
from appswitch.linux.udp_diag import UdpDiag
from appswitch.linux.vnet import FINISHED, Unfinished
from appswitch.model.address import LOOPBACK4, is_v4
from appswitch.model.containers.container import Attachment
from appswitch.model.containers.engine_tags import isolation_reason
from appswitch.model.routing.route import Caller
from appswitch.model.service import UDP, Service, instance_number
from appswitch.relay.packets import Whole, packed, stored

#: Source of IPv6 packets of a program without an IPv6 address, in its namespace alone (launch.namespace_setup).
LINK_LOCAL = b"\xfe\x80" + bytes(13) + b"\1"


class Program:
    """Its device, its addresses (packed), its sockets for DNS on loopback, and who it is.

    `identity` is None where the supervisor did not tell it: then no datagrams of the program are carried. `diag` is
    None where it cannot be asked which ports are bound, `route` where no rules can be set in its namespace.
    """

    def __init__(self, message: messages.AttachDevice) -> None:
        """Takes over the message's descriptors. Closes them and raises ValueError or OSError if it is unusable."""
        self.id, self.name = message.number, message.name or str(message.number)
        self.fd, self.kind = message.device, message.kind
        self.identity, self.container = message.identity, message.container
        self.engine_first = self.container is not None and self.container.engine_first
        self.sandbox = 0 if self.container is None else self.container.sandbox
        self.expected, self.links = dict(message.expected), dict(message.links)
        self.egress, self.by_gateway = message.egress, message.egress == "gateway"
        self.balance, self.weight, self.since = message.balance, message.weight, message.since
        #: Hops of datagrams whose first fragment has been seen, by addresses and identification; and what there is of
        #: them, for a hop to another host.
        self.fragments: dict[bytes, tuple[Any, Whole]] = {}
        #: Its health check does not pass (`health`).
        self.failing = False
        #: The turn of the loop in which packets of its came last.
        self.turn = -1
        #: Until when conversations wait for the relay to have nothing left of what it sent (`offload`); 0: none do.
        self.settling = 0.0
        fds = [fd for fd in (*message.dns, message.diag, message.route, message.engine) if fd is not None]
        sockets: dict[int | None, socket.socket] = {}
        try:
            if self.kind not in device.LINK:
                raise ValueError(f"unknown kind of device {self.kind!r}")
            self.addresses = {_packed(text) for text in message.vips}
            for fd in fds:
                sockets[fd] = socket.socket(fileno=fd)
            os.set_blocking(self.fd, False)
        except (ValueError, OSError):
            for fd in (self.fd, *fds):
                os.close(sockets[fd].detach() if fd in sockets else fd)
            raise
        if self.identity is not None:
            self.addresses.add(self.identity.source4[12:])  # of an IPv6 identity: it is on the device, too
        self.set_attachments(() if self.container is None else self.container.attachments)
        self.sockets = [sockets[fd] for fd in message.dns]
        self.dns_cookies = {
            int.from_bytes(sock.getsockopt(socket.SOL_SOCKET, SO_COOKIE, 8), sys.byteorder) for sock in self.sockets
        }
        #: Of a container: a socket in its engine's namespace.
        self.engine = sockets.get(message.engine)
        self.route = sockets.get(message.route)
        self.diag = None if message.diag is None else UdpDiag(sockets[message.diag])

    @property
    def caller(self) -> Caller:
        """The program as the routing decision takes it."""
        assert self.identity is not None
        return Caller(self.identity, self.egress, self.container)

    def set_attachments(self, attachments: Sequence[Attachment]) -> None:
        """What a container's engine has given it now. Its sockets may still be bound to former addresses."""
        self.attachments = tuple(attachments)
        self.engine_addresses = tuple(_packed(each.address) for each in attachments)
        self.addresses.update(self.engine_addresses)

    def close_netlink(self) -> None:
        """Close `diag`, `route` and `engine`."""
        if self.engine is not None:
            self.engine.close()
        if self.diag is not None:
            self.diag.socket.close()
        if self.route is not None:
            self.route.close()

    def outer_network(self) -> AbstractContextManager[None]:
        """Where its sockets to the outside are made: a container's engine's network, else the host's. OSError."""
        return nullcontext() if self.engine is None else other_namespace.of_socket(self.engine.fileno())

    def may_send_from(self, address: bytes) -> bool:
        """Whether packets of this program may come from `address`.

        Besides its own: loopback and IPv6 link-local addresses, its source where it has none of the family.
        They mean nothing outside its namespace.
        """
        if address in self.addresses:
            return True
        if len(address) == 4:
            return address[0] == 127
        return address[0] == 0xFE and address[1] & 0xC0 == 0x80

    def local(self, address: bytes) -> bytes:
        """Where an address of the table that stands for this program is found in its namespace, packed."""
        assert self.identity is not None
        if is_v4(address):
            return address[12:]
        return LINK_LOCAL if is_v4(self.identity.vip) and address not in self.engine_addresses else address

    def answers_from(self, address: bytes) -> tuple[bytes, ...]:
        """The sources of answers to datagrams for this (packed) address of its own, the usual one first.

        Without an IPv4 virtual IP, its sockets on 0.0.0.0 send from 127.0.0.1 (launch.namespace_setup). In a container
        they send from the engine's address or from the virtual IP, whichever of them was asked.
        """
        assert self.identity is not None
        if self.engine_first:
            usual = [own for own in self.engine_addresses if len(own) == len(address)]
            return tuple(dict.fromkeys([*usual, address]))
        if len(address) == 4 and not is_v4(self.identity.vip):
            return LOOPBACK4[12:], address
        return (self._virtual_like(address), address) if address in self.engine_addresses else (address,)

    def _virtual_like(self, address: bytes) -> bytes:
        assert self.identity is not None
        return self.local(self.identity.source_for(stored(address)))

    def receives_at(self, source: bytes, source_port: int, asked: bytes, port: int) -> bytes:
        """Where a datagram for an address of its engine's finds a socket: there, at its virtual IP, or nowhere."""
        places = [asked] * (asked in self.engine_addresses) + [self._virtual_like(asked)]
        return next((place for place in places if self.takes(source, source_port, place, port)), b"")

    def shares(self, other: Program, destination: bytes) -> bool:
        """Whether an address of its own (as the table keeps it) also means another program of its virtual IP.

        As `Sandboxes.visible` has it for TCP.
        """
        assert self.identity is not None
        assert other.identity is not None
        ours, theirs = self.container, other.container
        if self.sandbox == other.sandbox:
            return True
        if destination != self.identity.vip:
            private = (ours is not None and ours.private) or (theirs is not None and theirs.private)
            return not private and packed(destination) not in self.engine_addresses
        if ours is None or not ours.private:
            return True
        return not ours.exclusive and isolation_reason(self.identity.tags, other.identity.tags) is None

    def takes(self, source: bytes, source_port: int, destination: bytes, port: int) -> bool:
        """Has it a socket for such a datagram (packed addresses)? Where that cannot be asked: yes, and it will tell."""
        return self.diag is None or self.diag.takes(source, source_port, destination, port)

    def row(
        self, port: int, bound: bytes, *, instance: int = 0, dual: bool = False, cookie: int = 0, since: float = 0.0
    ) -> Service:
        """A UDP port of its own: a row of the table with a cookie, or without one a stand-in for any of its sockets."""
        who = self.identity
        assert who is not None
        return Service(
            vip=who.vip,
            port=port,
            instance=instance or instance_number(self.id),
            program=self.id,
            name=who.name,
            tags=who.tags,
            bound=bound,
            dual=dual,
            listener="",
            real=("", 0),
            balance=self.balance,
            transport="auto",
            since=since or self.since,
            uid=who.uid,
            cookie=cookie,
            proto=UDP,
            weight=self.weight,
            alone=not who.named,
        )


class Write(Protocol):
    """Delivers a packet to a program's namespace, and has done what was left to be done for it."""

    def __call__(self, program: Program, packet: bytes, left: Unfinished = FINISHED, /) -> object: ...


def _packed(text: str) -> bytes:
    return socket.inet_pton(socket.AF_INET6 if ":" in text else socket.AF_INET, text)
