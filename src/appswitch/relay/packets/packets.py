"""Parses and builds the IP packets that a program's namespace sends and receives.

No function raises on malformed input. Incoming checksums are not verified: nothing can corrupt a packet within one
machine, and most checksums are deferred by offload anyway (linux.network.vnet).
"""

import socket
import struct
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from appswitch.linux.network.vnet import FINISHED, MAX_SEGMENTS, Unfinished
from appswitch.model.address import MAPPED, is_multicast, is_v4

ICMP, TCP, UDP, ICMPV6 = 1, 6, 17, 58

_HOP_BY_HOP, _ROUTING, _FRAGMENT, _DESTINATION_OPTIONS = 0, 43, 44, 60
_HOP_LIMIT = 64
# The maximum size of an ICMP error with its IP header: RFC 1812, 4.3.2.3, and RFC 4443, 3.1.
_MAX_ERROR_V4, _MAX_ERROR_V6 = 576, 1280

_FIN, _SYN, _RST, _ACK = 1, 2, 4, 16
_PORTS = struct.Struct("!HH")


class FourTuple(NamedTuple):
    """The packed addresses and the ports of a datagram."""

    source: bytes
    source_port: int
    destination: bytes
    port: int

    @classmethod
    def of_key(cls, key: bytes) -> FourTuple:
        """Return the four-tuple whose `key` this is."""
        size = (len(key) - 4) // 2
        source_port, port = _PORTS.unpack_from(key, 2 * size)
        return cls(key[:size], source_port, key[size:-4], port)

    def reversed(self) -> FourTuple:
        """Return the four-tuple of a reply."""
        return FourTuple(self.destination, self.port, self.source, self.source_port)

    def key(self) -> bytes:
        """Return the conntrack key: both addresses, then both ports, as they follow each other in a packet."""
        return self.source + self.destination + _PORTS.pack(self.source_port, self.port)

    def reply_key(self) -> bytes:
        """Return the `key` of a reply."""
        return self.destination + self.source + _PORTS.pack(self.port, self.source_port)


@dataclass(slots=True)
class Packet:
    """A parsed IP packet. Addresses are packed (4 or 16 bytes), and `raw` is cut to the length in the IP header.

    The transport header starts at `l4_offset`. `is_first` is false only for later fragments, which lack that header.
    `offload` says whether a UDP packet has a deferred checksum, or is a batch of several datagrams. One that
    `is_resumed` was not sent by a program: it reopens a conversation after a restart, and has no payloads.
    """

    raw: bytes
    source: bytes
    destination: bytes
    protocol: int
    l4_offset: int
    is_fragment: bool
    is_first: bool
    offload: Unfinished = FINISHED
    is_resumed: bool = False
    #: Another host has just reported that it has no receiver, so what this host knows of the others may be outdated.
    was_refused: bool = False
    #: The destination port, or 0 if the protocol has none or the header is missing. The same holds in `four_tuple`.
    port: int = field(init=False)
    four_tuple: FourTuple = field(init=False)
    #: The payload of each datagram: one, several for a batch, or none if there is no complete datagram.
    payloads: list[bytes] = field(init=False)

    def __post_init__(self) -> None:
        raw, start = self.raw, self.l4_offset
        has_ports = self.protocol in (UDP, TCP) and self.is_first and len(raw) >= start + 4
        source_port, self.port = _PORTS.unpack_from(raw, start) if has_ports else (0, 0)
        self.four_tuple = FourTuple(self.source, source_port, self.destination, self.port)
        if self.is_resumed or (payload := self._payload()) is None:
            self.payloads = []
        elif segment := self.offload.segment:
            self.payloads = [payload[offset : offset + segment] for offset in range(0, len(payload), segment)]
        else:
            self.payloads = [payload]

    def _payload(self) -> bytes | None:
        raw, start = self.raw, self.l4_offset
        if self.protocol != UDP or self.is_fragment or len(raw) < start + 8:
            return None
        length = raw[start + 4] << 8 | raw[start + 5]
        return raw[start + 8 : start + length] if 8 <= length <= len(raw) - start else None

    @property
    def transport(self) -> bytes:
        """The transport header and what follows it."""
        return self.raw[self.l4_offset :]

    @property
    def datagram(self) -> UdpDatagram | None:
        """The UDP datagram in the packet, or None if there is no complete one."""
        payload = self._payload()
        return None if payload is None else UdpDatagram(self.four_tuple.source_port, self.port, payload)


@dataclass(frozen=True, slots=True)
class UdpDatagram:
    source_port: int
    port: int
    payload: bytes


def table_form(address: bytes) -> bytes:
    """Convert a packed address to the service table's 16-byte form, in which IPv4 is mapped into IPv6."""
    return MAPPED + address if len(address) == 4 else address


def packed(address: bytes) -> bytes:
    """Convert an address from the service table's 16-byte form to the packed form used in packets."""
    return address[12:] if is_v4(address) else address


def text(address: bytes) -> str:
    return socket.inet_ntop(socket.AF_INET if len(address) == 4 else socket.AF_INET6, address)


def parse(raw: bytes, offload: Unfinished = FINISHED) -> Packet | None:
    """Return None if the packet is truncated or malformed, or is UDP and does not match `offload`."""
    if not raw:
        return None
    if raw[0] >> 4 == 4:
        return _parse_v4(raw, offload)
    return _parse_v6(raw, offload) if raw[0] >> 4 == 6 else None


def _parse_v4(raw: bytes, offload: Unfinished) -> Packet | None:
    header = (raw[0] & 15) * 4
    if header < 20 or len(raw) < header:
        return None
    total, _, fragment, _, protocol = struct.unpack_from("!HHHBB", raw, 2)
    if not header <= total <= len(raw):
        return None
    is_fragment, is_first = bool(fragment & 0x3FFF), not fragment & 0x1FFF  # "more fragments" and the offset
    if protocol != UDP or not offload.start:
        offload = FINISHED
    elif not is_valid_offload(offload, header, total - header, is_fragment):
        return None
    return Packet(raw[:total], raw[12:16], raw[16:20], protocol, header, is_fragment, is_first, offload)


def _parse_v6(raw: bytes, offload: Unfinished) -> Packet | None:
    if len(raw) < 40:
        return None
    total = 40 + int.from_bytes(raw[4:6], "big")
    if total > len(raw):
        return None
    protocol, l4_offset, is_fragment, is_first = raw[6], 40, False, True
    while protocol in (_HOP_BY_HOP, _ROUTING, _FRAGMENT, _DESTINATION_OPTIONS) and is_first:
        if l4_offset + 8 > total:
            return None
        if protocol == _FRAGMENT:
            offset = int.from_bytes(raw[l4_offset + 2 : l4_offset + 4], "big")
            is_fragment, is_first = is_fragment or bool(offset & 0xFFF9), not offset & 0xFFF8
            length = 8
        else:
            length = 8 + raw[l4_offset + 1] * 8
        protocol = raw[l4_offset]
        l4_offset += length
    if l4_offset > total:
        return None
    if protocol != UDP or not offload.start:
        offload = FINISHED
    elif not is_valid_offload(offload, l4_offset, total - l4_offset, is_fragment):
        return None
    return Packet(raw[:total], raw[8:24], raw[24:40], protocol, l4_offset, is_fragment, is_first, offload)


def is_valid_offload(offload: Unfinished, l4_offset: int, length: int, is_fragment: bool = False) -> bool:
    """Return whether the offload data matches a UDP datagram at `l4_offset` of `length` bytes with its header."""
    return (
        offload.start == l4_offset
        and length >= 8
        and not is_fragment
        and (not offload.segment or length - 8 <= MAX_SEGMENTS * offload.segment)
    )


def key(packet: Packet) -> bytes | None:
    """Return the packet's conntrack key (`FourTuple.key`), or None if it has no UDP header."""
    if packet.protocol != UDP or not packet.is_first or len(packet.raw) < packet.l4_offset + 8:
        return None
    return packet.source + packet.destination + packet.raw[packet.l4_offset : packet.l4_offset + 4]


def traffic_class(packet: Packet) -> int:
    """Return the packet's traffic class: IP_TOS in ip(7), or IPV6_TCLASS in ipv6(7)."""
    if len(packet.source) == 4:
        return packet.raw[1]
    return (packet.raw[0] & 15) << 4 | packet.raw[1] >> 4


def hop_limit(raw: bytes, start: int = 0) -> int:
    """Return the TTL or hop limit of the IP packet at offset `start`."""
    return raw[start + 8] if raw[start] >> 4 == 4 else raw[start + 7]


def udp(
    source: bytes,
    source_port: int,
    destination: bytes,
    port: int,
    payload: bytes,
    traffic_class: int = 0,
    *,
    with_checksum: bool = True,
) -> bytes | None:
    """Build a UDP packet, or None if it is too long. Without `with_checksum`, write it with `deferred_checksum`."""
    length = 8 + len(payload)
    if length > 65535 - (20 if len(source) == 4 else 0):
        return None
    header = struct.pack("!HHHH", source_port, port, length, 0)
    if with_checksum:
        checksum = udp_sum(source, destination, header + payload)
    else:
        checksum = pseudo_sum(source, destination, length)
    return _ip(source, destination, UDP, header[:6] + checksum.to_bytes(2, "big") + payload, traffic_class)


def datagram_packet(four_tuple: FourTuple, payload: bytes = b"") -> Packet | None:
    """Return the `Packet` in which a program would have sent this datagram, or None if it is too long."""
    raw = udp(*four_tuple, payload)
    return None if raw is None else parse(raw)


def icmp(source: bytes, destination: bytes, message: bytes, hop_limit: int = _HOP_LIMIT) -> bytes:
    """Build an ICMP or ICMPv6 packet. The latter's checksum covers the addresses, so it is computed anew."""
    if len(source) == 4:
        return _ip(source, destination, ICMP, message, hop_limit=hop_limit)
    checksum = internet_sum(_pseudo_header(source, destination, ICMPV6, len(message)) + message[:2] + message[4:])
    return _ip(
        source, destination, ICMPV6, message[:2] + checksum.to_bytes(2, "big") + message[4:], hop_limit=hop_limit
    )


def deferred_checksum(packet: bytes, segment: int = 0) -> Unfinished:
    """Return the offload data for a packet that `udp` built without a checksum. `segment` makes it a batch."""
    return Unfinished(20 if packet[0] >> 4 == 4 else 40, segment)


def udp_sum(source: bytes, destination: bytes, datagram: bytes) -> int:
    """Return the UDP checksum of a datagram whose checksum field is 0."""
    # A sum of zero would mean "no checksum" (RFC 768).
    return internet_sum(_pseudo_header(source, destination, UDP, len(datagram)) + datagram) or 0xFFFF


def pseudo_sum(source: bytes, destination: bytes, length: int) -> int:
    """Return the sum of the pseudo-header, which the checksum field holds while the checksum is deferred."""
    return ~internet_sum(_pseudo_header(source, destination, UDP, length)) & 0xFFFF


def udp_reply(packet: Packet, payload: bytes) -> bytes | None:
    """Build the reply to the datagram in `packet`. Return None if there is no datagram, or `payload` is too long."""
    if not packet.payloads:
        return None
    return udp(packet.destination, packet.port, packet.source, packet.four_tuple.source_port, payload)


class Reason(Enum):
    """Why a datagram was not delivered. Each value holds the "destination unreachable" codes of ICMP and ICMPv6.

    The kernel reports only hard errors to a connected socket (icmp(7)), so all of these are hard. PORT becomes
    ECONNREFUSED. POLICY becomes EHOSTUNREACH, or EACCES in IPv6. HOST becomes EHOSTUNREACH, or ECONNREFUSED in IPv6.
    """

    PORT = 3, 4
    POLICY = 13, 1
    HOST = 10, 4


def unreachable(packet: Packet, reason: Reason) -> bytes | None:
    """Build the ICMP error for an undelivered packet. Return None where none may be sent, as in `refusal`."""
    return _unreachable(packet, *reason.value) if _may_be_refused(packet) else None


def too_big(sent: FourTuple, mtu: int) -> bytes:
    """Build the ICMP error with which a router reports its MTU to a datagram's sender (RFC 1191; RFC 4443, 3.2)."""
    packet = datagram_packet(sent)
    assert packet is not None
    return icmp_error(packet, (3, 4), (2, 0), mtu)


def time_exceeded(sent: FourTuple, payload: bytes, router: bytes) -> bytes:
    """Build the ICMP error with which a router reports that a short datagram's hop limit has run out."""
    packet = datagram_packet(sent, payload)
    assert packet is not None
    return icmp_error(packet, (11, 0), (3, 0), sender=router)


def refusal(packet: Packet) -> bytes | None:
    """Build the packet that tells the sender that `packet` is not forwarded. Return None if none may be sent.

    UDP gets "port unreachable", TCP a reset, and others "host unreachable" or "protocol unreachable". No error is sent
    about an ICMP error, a later fragment, or a multicast or broadcast (RFC 1122, 3.2.2; RFC 4443, 2.4 e).
    """
    if not _may_be_refused(packet):
        return None
    v4 = len(packet.source) == 4
    if packet.protocol == TCP:
        return _reset(packet)
    if packet.protocol == UDP:
        return _unreachable(packet, *Reason.PORT.value)
    if packet.protocol == (ICMP if v4 else ICMPV6):
        # Only echo and timestamp requests are refused: not errors, replies, or neighbour or multicast discovery.
        is_request = packet.transport[:1] in ((b"\x08", b"\x0d") if v4 else (b"\x80",))
        return _unreachable(packet, code4=1, code6=3) if is_request else None
    return _unreachable(packet, code4=2, code6=3)


def _may_be_refused(packet: Packet) -> bool:
    return packet.is_first and _is_unicast(packet.source) and _is_unicast(packet.destination)


def is_multicast_or_broadcast(address: bytes) -> bool:
    return (len(address) != 4 or address[0] >= 224) and is_multicast(table_form(address))


def _is_unicast(address: bytes) -> bool:
    """Return whether it is one host's address. Loopback counts, because programs of one virtual IP share it."""
    if len(address) == 16:
        return not is_multicast_or_broadcast(address) and any(address)
    return not is_multicast_or_broadcast(address) and address[0] != 0


def _unreachable(packet: Packet, code4: int, code6: int) -> bytes:
    """Build a "destination unreachable" error that quotes the packet, with the ICMP or the ICMPv6 code."""
    return icmp_error(packet, (3, code4), (1, code6))


def icmp_error(
    packet: Packet, kind4: tuple[int, int], kind6: tuple[int, int], mtu: int = 0, sender: bytes = b""
) -> bytes:
    """Build an error that quotes the packet, with the type and code of ICMP or of ICMPv6."""
    sender = sender or packet.destination
    if len(packet.source) == 4:
        protocol, body = ICMP, struct.pack("!BBHI", *kind4, 0, mtu) + packet.raw[: _MAX_ERROR_V4 - 28]
        checksum = internet_sum(body)
    else:
        protocol, body = ICMPV6, struct.pack("!BBHI", *kind6, 0, mtu) + packet.raw[: _MAX_ERROR_V6 - 48]
        checksum = internet_sum(_pseudo_header(sender, packet.source, ICMPV6, len(body)) + body)
    return _ip(sender, packet.source, protocol, body[:2] + checksum.to_bytes(2, "big") + body[4:])


def _reset(packet: Packet) -> bytes | None:
    """Build the TCP reset with which a closed port answers (RFC 9293, 3.10.7.1)."""
    segment = packet.transport
    if len(segment) < 20 or packet.is_fragment:
        return None
    source_port, port, sequence, acknowledged, offset, flags = struct.unpack_from("!HHIIBB", segment)
    header = (offset >> 4) * 4
    if flags & _RST or not 20 <= header <= len(segment):
        return None
    if flags & _ACK:
        sequence, acknowledged, reply_flags = acknowledged, 0, _RST
    else:
        length = len(segment) - header + bool(flags & _SYN) + bool(flags & _FIN)
        sequence, acknowledged, reply_flags = 0, (sequence + length) & 0xFFFFFFFF, _RST | _ACK
    head = struct.pack("!HHIIBBHHH", port, source_port, sequence, acknowledged, 5 << 4, reply_flags, 0, 0, 0)
    checksum = internet_sum(_pseudo_header(packet.destination, packet.source, TCP, 20) + head)
    return _ip(packet.destination, packet.source, TCP, head[:16] + checksum.to_bytes(2, "big") + head[18:])


def _ip(
    source: bytes, destination: bytes, protocol: int, body: bytes, traffic_class: int = 0, hop_limit: int = _HOP_LIMIT
) -> bytes:
    """Prepend an IPv4 or IPv6 header to `body`."""
    if len(source) == 16:
        first_word = 6 << 28 | traffic_class << 20
        return struct.pack("!IHBB", first_word, len(body), protocol, hop_limit) + source + destination + body
    head = struct.pack("!BBHHHBBH", 0x45, traffic_class, 20 + len(body), 0, 0, hop_limit, protocol, 0)
    head += source + destination
    return head[:10] + internet_sum(head).to_bytes(2, "big") + head[12:] + body


def _pseudo_header(source: bytes, destination: bytes, protocol: int, length: int) -> bytes:
    if len(source) == 16:
        return source + destination + struct.pack("!II", length, protocol)
    return source + destination + struct.pack("!HH", protocol, length)


def internet_sum(data: bytes) -> int:
    """Return the Internet checksum (RFC 1071): the complement of the ones' complement sum of the 16-bit words."""
    if len(data) & 1:
        data += b"\0"
    # 2**16 is 1 modulo 65535, so the bytes read as one integer have the same remainder as the sum of their words.
    remainder = int.from_bytes(data, "big") % 65535
    return ~remainder & 0xFFFF if remainder or not any(data) else 0
