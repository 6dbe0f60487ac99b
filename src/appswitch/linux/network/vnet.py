"""Encodes the virtio-net header, which says what checksum and segmentation work is left for a packet's receiver.

TUN devices (Documentation/networking/tuntap.rst) and packet sockets (packet(7), PACKET_VNET_HDR) use it as in Virtio
1.2, 5.1.6, in native byte order. It avoids computing checksums that are never verified. A *batch* of datagrams sent
with UDP_SEGMENT (udp(7)) stays one packet up to the receiving socket, which gets it whole with UDP_GRO, or segmented.
"""

import struct
from typing import NamedTuple

SIZE = 10
MAX_SEGMENTS = 128
"""The maximum number of datagrams in a batch (UDP_MAX_SEGMENTS)."""

_HEADER = struct.Struct("=BBHHHH")  # flags, GSO type, size of all headers, segment size, checksum start and offset
_NEEDS_CHECKSUM, _UDP_L4 = 1, 5
_UDP_HEADER, _CHECKSUM_OFFSET = 8, 6


class Unfinished(NamedTuple):
    """The offloaded work that remains for a packet. There is none if both fields are 0.

    `start` is the offset of the UDP header, whose checksum covers only the pseudo-header so far. A nonzero `segment`
    means that the packet is a batch of datagrams of that size; the last may be shorter.
    """

    start: int = 0
    segment: int = 0


FINISHED = Unfinished()


def pack(offload: Unfinished, link_size: int) -> bytes:
    """Return the header for a packet whose link-layer header has `link_size` bytes."""
    start, segment = offload
    if not start:
        return bytes(SIZE)
    udp_offset = link_size + start
    if not segment:
        return _HEADER.pack(_NEEDS_CHECKSUM, 0, 0, 0, udp_offset, _CHECKSUM_OFFSET)
    return _HEADER.pack(_NEEDS_CHECKSUM, _UDP_L4, udp_offset + _UDP_HEADER, segment, udp_offset, _CHECKSUM_OFFSET)


def unpack(header: bytes, link_size: int) -> Unfinished:
    """Parse the header of a UDP packet. The remaining work of other protocols is not reported."""
    flags, kind, _, segment, start, offset = _HEADER.unpack_from(header)
    if not flags & _NEEDS_CHECKSUM or offset != _CHECKSUM_OFFSET:
        return FINISHED
    return Unfinished(start - link_size, segment if kind == _UDP_L4 else 0)
