"""The relay's record of one program: its network device, addresses, identity and helper sockets.

Each program has its own network namespace. A container also has a second one, its sandbox, made by its engine (Docker,
Podman), with "engine addresses". Addresses are packed (4 or 16 bytes) or in the service table's 16-byte form.
"""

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
from appswitch.relay.packets import Reassembler, packed, table_form

#: The IPv6 source address of a program that has no other. It is valid only in its namespace (launch.namespace_setup).
LINK_LOCAL = b"\xfe\x80" + bytes(13) + b"\1"


class RelayProgram:
    """A program that is attached to the relay. `fd` is its device, and `sockets` are its DNS sockets on loopback.

    If `identity` is None, the supervisor sent none, and the program's datagrams are not forwarded. `diag` queries its
    bound ports, and `route` sets routing rules in its namespace; either is None if that is not possible.
    """

    def __init__(self, message: messages.AttachDevice) -> None:
        """Take over the message's descriptors. If it is invalid, close them and raise ValueError or OSError."""
        self.id, self.name = message.number, message.name or str(message.number)
        self.fd, self.kind = message.device, message.kind
        self.identity, self.container = message.identity, message.container
        #: Whether it is a container that uses its engine's resolv.conf, and sees its engine address as its own.
        self.engine_first = self.container is not None and self.container.engine_first
        self.sandbox = 0 if self.container is None else self.container.sandbox  # the namespace's cookie
        self.expected, self.links = dict(message.expected), dict(message.links)
        self.egress, self.by_gateway = message.egress, message.egress == "gateway"
        self.balance, self.weight, self.since = message.balance, message.weight, message.since
        #: For each fragmented datagram in progress: its conntrack entry, and its reassembly for another host.
        self.fragments: dict[bytes, tuple[Any, Reassembler]] = {}
        #: Whether its health check is failing.
        self.failing = False
        #: The last iteration of the event loop in which it sent packets.
        self.last_iteration = -1
        #: When its waiting conversations are offloaded to the kernel even if its device still has packets queued, or 0.
        self.settle_deadline = 0.0
        fds = [fd for fd in (*message.dns, message.diag, message.route, message.engine) if fd is not None]
        sockets: dict[int | None, socket.socket] = {}
        try:
            if self.kind not in device.LINK_HEADER_SIZE:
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
            self.addresses.add(self.identity.source4[12:])  # an IPv6 identity also has this IPv4 address on its device
        self.set_attachments(() if self.container is None else self.container.attachments)
        self.sockets = [sockets[fd] for fd in message.dns]
        self.dns_cookies = {
            int.from_bytes(sock.getsockopt(socket.SOL_SOCKET, SO_COOKIE, 8), sys.byteorder) for sock in self.sockets
        }
        #: For a container, a socket in its engine's network namespace.
        self.engine = sockets.get(message.engine)
        self.route = sockets.get(message.route)
        self.diag = None if message.diag is None else UdpDiag(sockets[message.diag])

    @property
    def caller(self) -> Caller:
        """The program as an input to the routing decision."""
        assert self.identity is not None
        return Caller(self.identity, self.egress, self.container)

    def set_attachments(self, attachments: Sequence[Attachment]) -> None:
        """Update a container's engine networks. Old addresses stay valid: sockets may still be bound to them."""
        self.attachments = tuple(attachments)
        self.engine_addresses = tuple(_packed(each.address) for each in attachments)
        self.addresses.update(self.engine_addresses)

    def close_netlink(self) -> None:
        if self.engine is not None:
            self.engine.close()
        if self.diag is not None:
            self.diag.socket.close()
        if self.route is not None:
            self.route.close()

    def outer_network(self) -> AbstractContextManager[None]:
        """Enter the network from which it reaches the outside: its engine's, or the host's. Raises OSError."""
        return nullcontext() if self.engine is None else other_namespace.of_socket(self.engine.fileno())

    def may_send_from(self, address: bytes) -> bool:
        """Return whether the program may use the packed `address` as a source.

        Besides its own addresses, loopback and IPv6 link-local ones are allowed. The kernel uses them if the program
        has no address of that family, and they mean nothing outside its namespace.
        """
        if address in self.addresses:
            return True
        if len(address) == 4:
            return address[0] == 127
        return address[0] == 0xFE and address[1] & 0xC0 == 0x80

    def local(self, address: bytes) -> bytes:
        """Return one of its addresses, given in the table's form, packed and as its own namespace knows it.

        A program with an IPv4 virtual IP receives IPv6 at `LINK_LOCAL`.
        """
        assert self.identity is not None
        if is_v4(address):
            return address[12:]
        return LINK_LOCAL if is_v4(self.identity.vip) and address not in self.engine_addresses else address

    def reply_sources(self, address: bytes) -> tuple[bytes, ...]:
        """Return the source addresses from which it may reply to datagrams for the packed `address`, likeliest first.

        Without an IPv4 virtual IP, its sockets on 0.0.0.0 send from 127.0.0.1 (launch.namespace_setup). In a container
        they send from the engine's address or from the virtual IP, whichever of them was addressed.
        """
        assert self.identity is not None
        if self.engine_first:
            same_family = [
                engine_address for engine_address in self.engine_addresses if len(engine_address) == len(address)
            ]
            return tuple(dict.fromkeys([*same_family, address]))
        if len(address) == 4 and not is_v4(self.identity.vip):
            return LOOPBACK4[12:], address
        return (self._virtual_address_for(address), address) if address in self.engine_addresses else (address,)

    def _virtual_address_for(self, address: bytes) -> bytes:
        assert self.identity is not None
        return self.local(self.identity.source_for(table_form(address)))

    def receives_at(self, source: bytes, source_port: int, destination: bytes, port: int) -> bytes:
        """Return where a datagram for an engine address finds a socket: at that address, the virtual IP, or b""."""
        candidates = [destination] * (destination in self.engine_addresses) + [self._virtual_address_for(destination)]
        return next(
            (candidate for candidate in candidates if self.has_socket_for(source, source_port, candidate, port)), b""
        )

    def shares(self, other: RelayProgram, destination: bytes) -> bool:
        """Return whether what it sends to `destination` may reach `other`, a program with the same virtual IP.

        `destination` is one of its own addresses, in the table's form. `SandboxTable.visible` decides the same for TCP.
        """
        assert self.identity is not None
        assert other.identity is not None
        ours, theirs = self.container, other.container
        if self.sandbox == other.sandbox:
            return True
        if destination != self.identity.vip:  # engine addresses and a `private` loopback stay within one sandbox
            private = (ours is not None and ours.private) or (theirs is not None and theirs.private)
            return not private and packed(destination) not in self.engine_addresses
        if ours is None or not ours.private:
            return True
        # An `exclusive` container's virtual IP means only its own sandbox. Otherwise the engine's networks decide.
        return not ours.exclusive and isolation_reason(self.identity.tags, other.identity.tags) is None

    def has_socket_for(self, source: bytes, source_port: int, destination: bytes, port: int) -> bool:
        """Return whether a socket would receive this. Without `diag`, assume so; its kernel sends any ICMP error."""
        return self.diag is None or self.diag.has_receiver(source, source_port, destination, port)

    def row(
        self, port: int, bound: bytes, *, instance: int = 0, dual: bool = False, cookie: int = 0, since: float = 0.0
    ) -> Service:
        """Return a service row for one of its UDP ports. A row without a `cookie` stands for any of its sockets."""
        identity = self.identity
        assert identity is not None
        return Service(
            vip=identity.vip,
            port=port,
            instance=instance or instance_number(self.id),
            program=self.id,
            name=identity.name,
            tags=identity.tags,
            bound=bound,
            dual=dual,
            listener="",
            real=("", 0),
            balance=self.balance,
            transport="auto",
            since=since or self.since,
            uid=identity.uid,
            cookie=cookie,
            proto=UDP,
            weight=self.weight,
            alone=not identity.named,
        )


class PacketWriter(Protocol):
    """A function that delivers a packet to a program's namespace, completing any offload that its device lacks."""

    def __call__(self, program: RelayProgram, packet: bytes, offload: Unfinished = FINISHED, /) -> object: ...


def _packed(text: str) -> bytes:
    return socket.inet_pton(socket.AF_INET6 if ":" in text else socket.AF_INET, text)
