"""Recognizes ICMP echo requests, and builds echo messages (RFC 792; RFC 4443, 4)."""

from appswitch.linux.sockets.ip_header import DEFAULT_HOP_LIMIT
from appswitch.relay.packets import packets
from appswitch.relay.packets.packets import ICMP, ICMPV6, Packet

#: The type and code of a request and of a reply, by protocol.
REQUEST = {ICMP: b"\x08\0", ICMPV6: b"\x80\0"}
REPLY = {ICMP: b"\0\0", ICMPV6: b"\x81\0"}
#: A header has those, the checksum, the identifier and the sequence number.
HEADER_SIZE = 8


def is_request(packet: Packet) -> bool:
    protocol = ICMP if len(packet.source) == 4 else ICMPV6
    message = packet.transport
    return packet.protocol == protocol and len(message) >= HEADER_SIZE and message.startswith(REQUEST[protocol])


def message(kind: bytes, body: bytes) -> bytes:
    """Build a message with the checksum of ICMP. For ICMPv6, the kernel or `packets.icmp` replaces that."""
    return kind + packets.internet_sum(kind + body).to_bytes(2) + body


def reply(request: Packet, data: bytes | None = None, hop_limit: int = DEFAULT_HOP_LIMIT) -> bytes:
    """Build the packet that answers a request, with its own data or with `data`."""
    body = request.transport[4:] if data is None else request.transport[4:HEADER_SIZE] + data
    return packets.icmp(request.destination, request.source, message(REPLY[request.protocol], body), hop_limit)
