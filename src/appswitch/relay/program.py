"""The relay's record of one program: its network device, addresses, identity and helper sockets.

Each program has a network namespace with one device, whose other end the relay reads and writes. A container also
has the namespace that its engine (Docker, Podman) made, called its engine namespace. The addresses that the engine
assigned there are its "engine addresses".

An address is either packed, as in a packet (4 or 16 bytes), or in table form (16 bytes, with IPv4 mapped into IPv6).
"""

import errno
import os
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import NamedTuple

from appswitch.control.channel import messages
from appswitch.launch.namespace_setup import DEVICE
from appswitch.linux.firewall.udp_diversion import UdpDiversion
from appswitch.linux.isolation import other_namespace
from appswitch.linux.network import device, ethernet
from appswitch.linux.network.vnet import FINISHED, Unfinished
from appswitch.linux.process import credentials
from appswitch.linux.sockets.sockopt import (
    DNS_PORT,
    IP_MTU_DISCOVER,
    IPV6_DONTFRAG,
    IPV6_MTU_DISCOVER,
    SO_COOKIE,
    SO_NETNS_COOKIE,
)
from appswitch.linux.sockets.udp_diag import UdpDiag
from appswitch.model.address import LOOPBACK4, LOOPBACK6, OWN_LINK, is_loopback, is_v4
from appswitch.model.containers.container import Attachment, grantee
from appswitch.model.containers.engine_tags import has_rules, isolation_reason
from appswitch.model.identity import vip_behind
from appswitch.model.routing import granting
from appswitch.model.routing.route import Caller
from appswitch.model.service import UDP, Service, instance_number
from appswitch.relay.dont_fragment import DontFragmentOptions
from appswitch.relay.packets import batches, fragments, packets
from appswitch.relay.packets.packets import FourTuple, Packet, Reason, packed, table_form

_UDP_HEADER_SIZE = 8


class Socket(NamedTuple):
    """A bound socket. `address` is in table form, and `dual` marks an IPv6 socket that takes IPv4 too."""

    address: bytes
    port: int
    dual: bool


class RelayProgram:
    """A program that is attached to the relay. Without an `identity` (name, virtual IP, tags), it gets only DNS."""

    # The compiled core reads these for each datagram, which is faster from slots.
    __slots__ = (
        "__dict__",
        "fd",
        "further_macs",
        "id",
        "kind",
        "mac",
        "max_segment",
        "mtu",
        "offload_deadline",
        "sends_to_hosts",
    )

    def __init__(self, message: messages.AttachDevice) -> None:
        """Take over the message's descriptors. If it is invalid, close them and raise ValueError or OSError."""
        self.id = message.number
        self.name = message.name or str(message.number)
        #: Its device's descriptor (-1 once closed), and which kind of device that is, such as "tun".
        self.fd = message.device
        self.kind = message.kind
        self.identity = message.identity
        self.container = message.container
        #: Whether it is a container that sees its engine address as its own, and uses its engine's resolv.conf.
        self.engine_first = self.container is not None and self.container.engine_first
        self.has_engine_names = self.container is not None and self.container.has_engine_names
        self.has_multicast = self.container is not None and self.container.has_multicast
        #: The kernel's id (cookie) of its engine namespace, or 0 if it is not a container.
        self.namespace_id = 0 if self.container is None else self.container.engine_namespace
        #: For DNS: the future address of each name that it waits for, and the real name of each of its aliases.
        self.expected_names = dict(message.expected)
        self.aliases = dict(message.links)
        #: Those of its aliases whose name may be an outside one.
        self.outside_aliases = {alias: self.aliases[alias] for alias in message.outside_links}
        self.direct_dns = message.direct_dns
        self.may_change_network = message.may_change_network
        #: How it reaches the outside (`--egress`).
        self.egress = message.egress
        self.by_gateway = message.egress == "gateway"
        self.restriction = granting.restriction(message.egress_allow, message.egress_audit)
        self.proxies = message.proxies
        self.is_sandboxed = message.sandbox
        self.grantee = grantee(self.id, self.container)
        self.balance = message.balance
        self.weight = message.weight
        self.since = message.since
        #: The longest packet that its device receives whole, and the fragments of those that it is sending.
        self.mtu = device.MTU
        self.fragments = fragments.Reassembler()
        #: The size of the largest datagrams that the relay joins into batches for it, or 0 if its device takes none.
        self.max_segment = batches.MAX_JOINED_SIZE if device.has_vnet_header(self.kind) else 0
        #: The kernel's ids of the UDP sockets that it bound to an explicit port.
        self.explicit_cookies: set[int] = set()
        self.dont_fragment = DontFragmentOptions()
        #: Whether its health check is failing.
        self.failing = False
        #: Whether its last datagrams went to other hosts, so that the compiled core reads its device first.
        self.sends_to_hosts = False
        #: The last iteration of the event loop in which it sent packets.
        self.last_iteration = -1
        #: Conversations move into the kernel (`offload/`) once its device has no packets queued, or at this time at the
        #: latest. 0 if none is waiting to move.
        self.offload_deadline = 0.0
        fds = [fd for fd in (*message.dns, message.diag, message.route, message.engine) if fd is not None]
        sockets: dict[int | None, socket.socket] = {}
        try:
            if self.kind not in device.LINK_HEADER_SIZE:
                raise ValueError(f"unknown kind of device {self.kind!r}")
            self.addresses = {_parse_address(text) for text in message.vips}
            for fd in fds:
                sockets[fd] = socket.socket(fileno=fd)
            os.set_blocking(self.fd, False)
        except ValueError, OSError:
            for fd in (self.fd, *fds):
                os.close(sockets[fd].detach() if fd in sockets else fd)
            raise
        if self.identity is not None:
            self.addresses.add(packed(self.identity.source4))  # even with an IPv6 virtual IP, it has an IPv4 address
        #: The sockets at port 53 of its loopback, on which the relay answers DNS, and their kernel ids.
        self.dns_sockets = [sockets[fd] for fd in message.dns]
        #: Whether it has bound that port itself, so that 127.0.0.1 and ::1 are its own there.
        self.serves_dns = False
        self.dns_cookies = {
            int.from_bytes(sock.getsockopt(socket.SOL_SOCKET, SO_COOKIE, 8), sys.byteorder) for sock in self.dns_sockets
        }
        #: For a container, a socket in its engine namespace, by which the relay enters that namespace.
        self.engine_socket = sockets.get(message.engine)
        #: Netlink sockets in its own namespace, if available: to set routing rules, and to list its UDP sockets.
        self.rule_socket = sockets.get(message.route)
        self.diag = None if message.diag is None else UdpDiag(sockets[message.diag])
        #: The group with which it has started, and so has created that socket.
        self._gid = None if message.diag is None else os.fstat(message.diag).st_gid
        self.diversion = None if self.rule_socket is None else UdpDiversion(self.rule_socket)
        #: Identifies its network namespace, which only containers share.
        self.namespace: bytes | int = self.id
        if self.container is not None and message.diag is not None:
            self.namespace = sockets[message.diag].getsockopt(socket.SOL_SOCKET, SO_NETNS_COOKIE, 8)
        #: Returns the user of its socket at a UDP port. It is set while firewall rules in its engine namespace may
        #: match the creator of a socket.
        self.user_at: Callable[[int], credentials.Credentials | None] | None = None
        #: The MAC address of its device, and those of a container's further devices by their packed addresses.
        self.mac = b""
        if self.diag is not None and device.LINK_HEADER_SIZE[self.kind]:
            with suppress(OSError):  # the device is gone
                self.mac = device.mac_address(self.diag.socket, DEVICE)
        self.further_macs = dict[bytes, bytes]()
        self.set_attachments(() if self.container is None else self.container.attachments)

    @property
    def caller(self) -> Caller:
        """The program as an input to the routing decision."""
        assert self.identity is not None
        caller = Caller(self.identity, self.egress, self.container, self.id, self.restriction, self.proxies)
        if not self.is_sandboxed and self.restriction is None:
            return caller
        return caller._replace(is_sandboxed=self.is_sandboxed, links=self.aliases)

    @property
    def owner(self) -> credentials.SocketOwner:
        """Whom the host's firewall is to see behind its datagrams."""
        assert self.identity is not None
        return credentials.SocketOwner(self.identity.uid, self._gid)

    def set_allow_list(self, egress_allow: str) -> None:
        is_audit = self.restriction is not None and self.restriction.audit
        self.restriction = granting.restriction(egress_allow, is_audit)

    @property
    def enforces_allow_list(self) -> bool:
        """Whether it has an allow list that is enforced."""
        return self.restriction is not None and not self.restriction.audit

    def set_attachments(self, attachments: Sequence[Attachment]) -> None:
        """Update a container's engine networks. Old addresses stay valid: sockets may still be bound to them."""
        self.attachments = tuple(attachments)
        self.engine_addresses = tuple(_parse_address(each.address) for each in attachments)
        self.addresses.update(self.engine_addresses)
        subnets = (each.subnet for each in attachments if self.has_multicast and ":" not in each.address)
        #: The packed broadcast addresses of its networks, if it may use them.
        self.broadcast_addresses = {each.broadcast_address.packed for each in subnets if each.num_addresses > 2}
        if self.engine_first and self.diag is not None and device.LINK_HEADER_SIZE[self.kind]:
            with suppress(OSError), self.own_network():  # it may have ended
                relay_device = socket.if_nametoindex(DEVICE)
                interfaces = ethernet.interfaces()
                own = ((each.mac, each.mtu) for each in interfaces if each.ifindex == relay_device)
                self.mac, self.mtu = next(own, (b"", device.MTU))
                further = (each for each in interfaces if each.ifindex != relay_device and each.mac)
                self.further_macs = {_parse_address(text): each.mac for each in further for text, _ in each.addresses}

    def mac_for(self, packet: bytes, start: int = 0) -> bytes:
        """Return the MAC address for the IP packet at offset `start`, or b"" if the usual one serves."""
        if not self.further_macs:
            return self.mac
        destination = packet[start + 16 : start + 20] if packet[start] >> 4 == 4 else packet[start + 24 : start + 40]
        return self.further_macs.get(destination, self.mac)

    def close_sockets(self) -> None:
        diag_socket = None if self.diag is None else self.diag.socket
        for sock in (*self.dns_sockets, self.engine_socket, diag_socket, self.rule_socket, self.diversion):
            if sock is not None:
                sock.close()

    def outer_network(self) -> AbstractContextManager[None]:
        """Enter the network from which it reaches the outside: its engine's, or the host's. Raises OSError."""
        return nullcontext() if self.engine_socket is None else other_namespace.of_socket(self.engine_socket.fileno())

    def open_outside[T](self, create: Callable[[], T], port: int = 0) -> T:
        """Call `create` in `outer_network`, and if firewall rules may check that, as the user of its UDP `port`."""
        if self.engine_socket is None and self.user_at is None:
            return create()
        user = None if self.user_at is None else self.user_at(port)
        with self.outer_network():
            return create() if user is None else credentials.call_as(user, create)

    def own_network(self) -> AbstractContextManager[None]:
        """Enter its own network namespace. Raises OSError."""
        assert self.diag is not None
        return other_namespace.of_socket(self.diag.socket.fileno())

    def write(self, packet: bytes, offload: Unfinished = FINISHED, mac: bytes = b"") -> None:
        """Deliver a packet to the program, in fragments if it is too long for the device.

        `offload` says what checksumming or segmentation remains. It is done here if the device cannot pass it on.
        `mac` selects one of a container's devices. By default, the packet's destination does.
        """
        if self.fd < 0:
            return
        mac = mac or self.mac_for(packet)
        longest = (
            min(len(packet), offload.start + _UDP_HEADER_SIZE + offload.segment) if offload.segment else len(packet)
        )
        is_supported = self.max_segment if offload.segment else not offload.start or device.has_vnet_header(self.kind)
        try:
            if packet[0] >> 4 == 6 and LOOPBACK6 in (packet[8:24], packet[24:40]) and self.diversion is not None:
                for segment in batches.segment(packet, offload):
                    self.diversion.send_on_loopback(segment)
            elif longest <= self.mtu and is_supported:
                device.write_packet(self.fd, self.kind, packet, offload, mac)
            else:
                for segment in batches.segment(packet, offload):
                    for fragment in fragments.split(segment, self.mtu):
                        device.write_packet(self.fd, self.kind, fragment, mac=mac)
        except OSError as error:  # usually the device is full or down
            if error.errno == errno.EINVAL and offload.segment and self.max_segment:
                self.max_segment = 0  # before Linux 6.2, a TUN device may refuse batches
                self.write(packet, offload, mac)

    def refuse(self, packet: Packet, reason: Reason) -> None:
        """Send the program an ICMP error about one of its packets."""
        if not packet.is_resumed and (error := packets.unreachable(packet, reason)) is not None:
            self.write(error)

    def refuse_earlier(self, sent: FourTuple, reason: Reason, payload: bytes = b"") -> None:
        """Send the program an ICMP error about a datagram that the relay has already forwarded."""
        if (packet := packets.datagram_packet(sent, payload)) is not None:
            self.refuse(packet, reason)

    def forbids_fragments(self, sent: FourTuple) -> bool:
        """Return whether the socket that sends such datagrams is known to forbid fragments."""
        if not self.dont_fragment or self.diag is None:
            return False
        cookie = self.diag.receiver_cookie(*sent.reversed())
        options = (IP_MTU_DISCOVER,) if len(sent.source) == 4 else (IPV6_MTU_DISCOVER, IPV6_DONTFRAG)
        return any((cookie, option) in self.dont_fragment for option in options)

    def may_send_from(self, address: bytes) -> bool:
        """Return whether the program may use the packed `address` as a source.

        Besides its own addresses, loopback and IPv6 link-local ones are allowed. The kernel uses them if the program
        has no address of that family, and they mean nothing outside its namespace.
        """
        if address in self.addresses:
            return True
        if len(address) == 4:
            return address[0] == 127
        return address == LOOPBACK6 or (address[0] == 0xFE and address[1] & 0xC0 == 0x80)

    def has_address(self, address: bytes) -> bool:
        """Return whether what it sends to this packed address stays in its namespace, if a socket there takes it."""
        return address in self.addresses or address == LOOPBACK6 or (address[0] == 127 and len(address) == 4)

    def keeps(self, sent: FourTuple) -> bool:
        """Return whether one of its own sockets would get a datagram that it sends, so that the relay would not."""
        return self.diag is not None and self.has_address(sent.destination) and self.has_socket_for(*sent)

    def visible_source(self, sent: FourTuple, routed: bytes) -> bytes:
        """Return the source that a server sees, in table form: the `routed` one, or between own addresses its own."""
        if self.has_address(sent.destination):
            assert self.identity is not None
            source = table_form(sent.source)
            if is_loopback(source) or source == self.identity.vip:
                return source
        return routed

    def keeps_private(self, address: bytes) -> bool:
        """Return whether its loopback or virtual IP, given in table form, means only its own container or pod."""
        container = self.container
        return container is not None and container.private and (container.exclusive or is_loopback(address))

    def local_address(self, address: bytes) -> bytes:
        """Convert one of its addresses from table form to the packed address that its device has for it.

        A program with an IPv4 virtual IP receives IPv6 at fe80::1 (`OWN_LINK`), except at ::1 and its engine addresses.
        """
        assert self.identity is not None
        if is_v4(address):
            return address[12:]
        if address == LOOPBACK6 or not is_v4(self.identity.vip):
            return address
        return address if address in self.engine_addresses else OWN_LINK

    def reply_sources(self, address: bytes) -> tuple[bytes, ...]:
        """Return the source addresses from which it may reply to datagrams for the packed `address`, likeliest first.

        The kernel chooses the source for a socket on 0.0.0.0, so it can differ from the address that was contacted.
        """
        assert self.identity is not None
        if self.engine_first:  # its routes prefer the engine addresses
            same_family = [each for each in self.engine_addresses if len(each) == len(address)]
            return tuple(dict.fromkeys([*same_family, address]))
        if len(address) == 4 and not is_v4(self.identity.vip):  # it sends IPv4 from 127.0.0.1
            return packed(LOOPBACK4), address
        return (self._virtual_address_for(address), address) if address in self.engine_addresses else (address,)

    def _virtual_address_for(self, address: bytes) -> bytes:
        """Return its packed virtual IP, or what stands for that in the family of the packed `address`."""
        assert self.identity is not None
        return self.local_address(self.identity.source_for(table_form(address)))

    def receiving_address(self, source: bytes, source_port: int, destination: bytes, port: int) -> bytes | None:
        """Return where a socket takes a datagram for an engine address: there, at the virtual IP, or nowhere (None)."""
        if destination in self.engine_addresses and self.has_socket_for(source, source_port, destination, port):
            return destination
        virtual = self._virtual_address_for(destination)
        return virtual if self.has_socket_for(source, source_port, virtual, port) else None

    def shares_address(self, other: RelayProgram, address: bytes, *, is_named: bool = False) -> bool:
        """Return whether what it sends to one of its own addresses (in table form) may reach `other`.

        Both programs have the same virtual IP. `EngineNamespaceTable.visible` decides the same for TCP. `is_named`
        means that the program has sent to an instance's own address, which stands for the virtual IP.
        """
        assert self.identity is not None
        assert other.identity is not None
        ours = self.container
        theirs = other.container
        if self.namespace_id == other.namespace_id:
            return True
        if has_rules(self.identity.tags, other.identity.tags):
            return False
        if (
            vip_behind(address) != self.identity.vip
        ):  # engine addresses and a `private` loopback stay in one engine namespace
            private = (ours is not None and ours.private) or (theirs is not None and theirs.private)
            return not private and packed(address) not in self.engine_addresses
        if ours is None or not ours.private:
            return True
        # An `exclusive` container's virtual IP means only its own engine namespace. Otherwise the engine's networks
        # decide.
        return (is_named or not ours.exclusive) and isolation_reason(self.identity.tags, other.identity.tags) is None

    def has_socket_for(self, source: bytes, source_port: int, destination: bytes, port: int) -> bool:
        """Return whether one of its sockets would receive such a datagram. Assume so if the kernel cannot be asked."""
        if self.diag is None:
            return True
        four_tuple = source, source_port, destination, port
        if port == DNS_PORT and self.container is None and self.diag.receiver_cookie(*four_tuple) in self.dns_cookies:
            return False  # that is the relay's own socket
        return self.diag.has_receiver(*four_tuple)

    def service_row(self, port: int, bound: bytes) -> Service:
        """Describe its UDP port at the address `bound` (in table form) as an entry of the service table."""
        identity = self.identity
        assert identity is not None
        return Service(
            vip=identity.vip,
            port=port,
            instance=instance_number(self.id),
            program=self.id,
            name=identity.name,
            tags=identity.tags,
            bound=bound,
            dual=False,
            listener="",
            real=("", 0),
            balance=self.balance,
            transport="auto",
            since=self.since,
            uid=identity.uid,
            cookie=0,  # no particular socket
            proto=UDP,
            weight=self.weight,
            alone=not identity.named,
        )


def _parse_address(text: str) -> bytes:
    return socket.inet_pton(socket.AF_INET6 if ":" in text else socket.AF_INET, text)
