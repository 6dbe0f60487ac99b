"""Splits and builds UDP batches: packets that hold several datagrams (segmentation offload, see linux.network.vnet).

A batch that a program sends with UDP_SEGMENT crosses the relay as one packet. A socket with UDP_GRO gets it whole, and
others get single datagrams. The relay also joins datagrams of one length that already wait for the same socket.
"""

from collections.abc import Iterator, Sequence

from appswitch.linux.network.vnet import Unfinished
from appswitch.linux.sockets.udp_offload import batch_capacity
from appswitch.relay.packets import packets
from appswitch.relay.packets.packets import Packet

_V6_HEADER, _UDP_HEADER = 40, 8
#: Larger datagrams are not joined: buffering them costs more memory and time than it saves.
MAX_JOINED_SIZE = 2048
#: This many datagrams in a batch cost about as much as one separate packet.
_DATAGRAMS_PER_PACKET = 8


def count(length: int, segment: int) -> int:
    """Return the number of datagrams in `length` bytes of payload. `segment` is their size, or 0 if it is no batch."""
    return -(-length // segment) or 1 if segment else 1


def cost(datagrams: int) -> int:
    """Return the work of forwarding a batch whole, in packets."""
    return 1 + datagrams // _DATAGRAMS_PER_PACKET


def join[Sender](
    received: Sequence[tuple[bytes, int, Sender]], max_segment: int
) -> Iterator[tuple[bytes, int, Sender]]:
    """Join consecutive datagrams of one sender into batches, if they have one size of at most `max_segment` bytes.

    Each item has data, the size of its datagrams if it is a batch or else 0, and the sender. The order is kept.
    """
    start = 0
    while start < len(received):
        data, segment, sender = received[start]
        size = len(data)
        parts = [data]
        if not segment and size <= max_segment:
            for other, other_segment, other_sender in received[start + 1 : start + batch_capacity(size)]:
                if len(other) != size or other_segment or other_sender != sender:
                    break
                parts.append(other)
        yield b"".join(parts), size if len(parts) > 1 else segment, sender
        start += len(parts)


def segment(packet: bytes, offload: Unfinished) -> Iterator[bytes]:
    """Yield ordinary packets for a device without offloads: split a batch, and fill in deferred checksums."""
    parsed = packets.parse(packet, offload)
    if parsed is None or not offload.start:
        yield packet
        return
    for payload in parsed.payloads:
        yield _with_payload(parsed, payload)


def _with_payload(packet: Packet, payload: bytes) -> bytes:
    length = _UDP_HEADER + len(payload)
    datagram = packet.raw[packet.l4_offset : packet.l4_offset + 4] + length.to_bytes(2, "big") + b"\0\0" + payload
    # The checksum is optional in IPv4 (RFC 768), and nothing can corrupt the packet from here on.
    if len(packet.source) == 16:
        checksum = packets.udp_sum(packet.source, packet.destination, datagram)
        datagram = datagram[:6] + checksum.to_bytes(2, "big") + payload
    return _with_length(packet.raw[: packet.l4_offset], length) + datagram


def _with_length(header: bytes, length: int) -> bytes:
    """Return the IP header, updated for a payload of `length` bytes."""
    if header[0] >> 4 == 6:
        return header[:4] + (len(header) - _V6_HEADER + length).to_bytes(2, "big") + header[6:]
    header = header[:2] + (len(header) + length).to_bytes(2, "big") + header[4:10] + b"\0\0" + header[12:]
    return header[:10] + packets.internet_sum(header).to_bytes(2, "big") + header[12:]


def coalesce(frames: Sequence[bytes], ip_offset: int, udp_offset: int) -> list[bytes]:
    """Coalesce frames into one batch. Return its IP and UDP headers, followed by each payload.

    The frames must be unfragmented, of one conversation and of equal length, and have deferred checksums.
    """
    first, payload_offset = frames[0], udp_offset + _UDP_HEADER
    old_length = len(first) - udp_offset
    new_length = _UDP_HEADER + (old_length - _UDP_HEADER) * len(frames)
    # A deferred checksum holds the sum of the pseudo-header, which includes the length.
    total = int.from_bytes(first[udp_offset + 6 : payload_offset], "big") + new_length - old_length
    checksum = (total & 0xFFFF) + (total >> 16)
    datagram = first[udp_offset : udp_offset + 4] + new_length.to_bytes(2, "big") + checksum.to_bytes(2, "big")
    return [
        _with_length(first[ip_offset:udp_offset], new_length) + datagram,
        *[frame[payload_offset:] for frame in frames],
    ]
