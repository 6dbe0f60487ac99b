"""Joins the IP fragments that a program sends, and splits the packets that exceed its device's MTU.

The rest of the relay therefore sees only whole packets (RFC 791, 3.2; RFC 8200, 4.5).

The IDs of fragments have 16 bits in IPv4 and 32 bits in IPv6, and wrap around.
"""

import itertools
import struct

from appswitch.relay.packets import packets
from appswitch.relay.packets.packets import Packet
from appswitch.util.limits.bounded_dict import BoundedDict

#: The number of one program's packets whose fragments may be in progress.
MAX_INCOMPLETE = 64
_FRAGMENT_HEADER, _MORE_V4, _MAX_LENGTH = 44, 0x2000, 65535
_identifications = itertools.count(1)


class Reassembler:
    """Joins the fragments of one program. Those of each packet must arrive in order, as the kernel sends them."""

    def __init__(self) -> None:
        self._incomplete = BoundedDict[bytes, bytearray](MAX_INCOMPLETE)

    def add(self, fragment: Packet) -> Packet | None:
        """Return the whole packet after its last fragment. Return None before that, or if one is missing."""
        raw, start, is_v4 = fragment.raw, fragment.l4_offset, len(fragment.source) == 4
        if is_v4:
            identification, word = raw[4:6], int.from_bytes(raw[6:8])
            offset, more = (word & 0x1FFF) * 8, word & _MORE_V4
        else:
            identification, word = raw[start - 4 : start], int.from_bytes(raw[start - 6 : start - 4])
            offset, more = word & 0xFFF8, word & 1
        key = fragment.source + fragment.destination + bytes([fragment.protocol]) + identification
        body = self._incomplete.pop(key, bytearray())
        if offset != len(body):
            return None
        body += fragment.transport
        if len(body) + (start if is_v4 else 0) > _MAX_LENGTH:
            return None
        if more:
            self._incomplete[key] = body
            return None
        if is_v4:
            return packets.parse(_v4_packet(raw[:start], identification, 0, bytes(body)))
        return packets.parse(raw[:4] + struct.pack("!HB", len(body), fragment.protocol) + raw[7:40] + body)


def split(packet: bytes, mtu: int) -> list[bytes]:
    """Return a whole packet with a complete checksum as packets of at most `mtu` bytes."""
    if len(packet) <= mtu:
        return [packet]
    is_v4 = packet[0] >> 4 == 4
    start = (packet[0] & 15) * 4 if is_v4 else 40
    size = (mtu - start - (0 if is_v4 else 8)) & ~7
    header, body, identification = packet[:start], packet[start:], next(_identifications) & 0xFFFFFFFF
    fragments = []
    for offset in range(0, len(body), size):
        part, more = body[offset : offset + size], offset + size < len(body)
        if is_v4:
            word = offset // 8 | more * _MORE_V4
            fragments.append(_v4_packet(header, (identification & 0xFFFF).to_bytes(2), word, part))
        else:
            part = struct.pack("!BBHI", header[6], 0, offset | more, identification) + part
            fragments.append(header[:4] + struct.pack("!HB", len(part), _FRAGMENT_HEADER) + header[7:] + part)
    return fragments


def _v4_packet(header: bytes, identification: bytes, flags_and_offset: int, body: bytes) -> bytes:
    """Return an IPv4 packet whose header has the other fields of `header`."""
    front = header[:2] + struct.pack("!H2sH", len(header) + len(body), identification, flags_and_offset) + header[8:10]
    return front + packets.internet_sum(front + header[12:]).to_bytes(2) + header[12:] + body
