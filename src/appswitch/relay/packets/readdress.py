"""Rewrites the addresses and ports of UDP packets, and parses ICMP errors about them."""

import struct
from typing import NamedTuple

from appswitch.relay.packets.packets import ICMP, ICMPV6, UDP, FourTuple, Packet, Reason, internet_sum, pseudo_sum

_UNREACHABLE4, _UNREACHABLE6 = 3, 1
#: The meaning of the ICMP and ICMPv6 codes that a receiver's kernel sends. Any other code means `Reason.HOST`.
_REASONS4 = {3: Reason.PORT, 9: Reason.POLICY, 10: Reason.POLICY, 13: Reason.POLICY}
_REASONS6 = {4: Reason.PORT, 1: Reason.POLICY}


def rewrite(packet: Packet, new: FourTuple) -> bytes:
    """Return the packet with new addresses and ports. The UDP checksum is updated incrementally (RFC 1624)."""
    raw = bytearray(packet.raw)
    v4 = len(packet.source) == 4
    start, end = (12, 20) if v4 else (8, 40)
    before = bytes(raw[start:end])
    raw[start:end] = after = new.source + new.destination
    if v4:
        raw[10:12] = b"\0\0"
        raw[10:12] = internet_sum(bytes(raw[: packet.l4_offset])).to_bytes(2, "big")
    if packet.is_first and packet.protocol == UDP and len(raw) >= packet.l4_offset + 8:
        offset = packet.l4_offset
        before += bytes(raw[offset : offset + 4])
        raw[offset : offset + 4] = ports = struct.pack("!HH", new.source_port, new.port)
        checksum = int.from_bytes(raw[offset + 6 : offset + 8], "big")
        if packet.offload.start:  # the checksum is deferred to the receiving kernel, and covers only the pseudo-header
            length = int.from_bytes(raw[offset + 4 : offset + 6], "big")
            raw[offset + 6 : offset + 8] = pseudo_sum(new.source, new.destination, length).to_bytes(2, "big")
        elif checksum:  # 0 means that there is no checksum
            raw[offset + 6 : offset + 8] = _update_checksum(checksum, before, after + ports).to_bytes(2, "big")
    return bytes(raw)


def _update_checksum(checksum: int, before: bytes, after: bytes) -> int:
    """Update a checksum for changed bytes. RFC 1624, 3: HC' = ~(~HC + ~m + m'), in ones' complement."""
    total = (~checksum & 0xFFFF) - int.from_bytes(before, "big") % 65535 + int.from_bytes(after, "big") % 65535
    return ~(total % 65535) & 0xFFFF or 0xFFFF


class IcmpError(NamedTuple):
    """An ICMP error about a datagram: the reason, and the quoted addresses, ports and start of the payload."""

    reason: Reason
    quoted: FourTuple
    payload: bytes


def parse_icmp_error(packet: Packet) -> IcmpError | None:
    """Parse a "destination unreachable" error about a UDP datagram. Return None for any other packet."""
    body = packet.transport
    if packet.is_fragment or len(body) < 8:
        return None
    icmp_type, code, quoted = body[0], body[1], body[8:]
    if packet.protocol == ICMP and icmp_type == _UNREACHABLE4:
        header = (quoted[0] & 15) * 4 if quoted else 0
        if header < 20 or len(quoted) < header + 4 or quoted[9] != UDP:
            return None
        source, destination, reason = quoted[12:16], quoted[16:20], _REASONS4.get(code, Reason.HOST)
    elif packet.protocol == ICMPV6 and icmp_type == _UNREACHABLE6:
        header = 40
        if len(quoted) < header + 4 or quoted[6] != UDP:
            return None
        source, destination, reason = quoted[8:24], quoted[24:40], _REASONS6.get(code, Reason.HOST)
    else:
        return None
    source_port, port = struct.unpack_from("!HH", quoted, header)
    return IcmpError(reason, FourTuple(source, source_port, destination, port), quoted[header + 8 :])
