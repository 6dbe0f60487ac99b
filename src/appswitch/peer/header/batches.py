"""Encodes and verifies consecutive datagrams of one conversation, and handles their common fields only once.

A batch is not part of the wire format (datagram.py): each packet has its own header, counter and MAC.
"""

from collections import deque
from collections.abc import Iterable

from appswitch.peer.header.datagram import (
    BODY_OFFSET,
    COUNTER_OFFSET,
    FIRST,
    INSTANCE_OFFSET,
    PROOF_OFFSET,
    REST,
    Datagram,
)
from appswitch.peer.header.keys import KeyRing
from appswitch.peer.header.window import Windows


def encode_batch(header: bytes, parts: Iterable[tuple[int, bytes]], first_counter: int, ring: KeyRing) -> list[bytes]:
    """Return a packet for each part: a flag (FIRST, REST or 0) and a payload. `header` is from `encode_header`."""
    head = header[:PROOF_OFFSET]
    epochs = header[BODY_OFFSET:COUNTER_OFFSET]
    tail = header[INSTANCE_OFFSET:]
    mac = ring.first.mac
    packets = []
    for counter, (flag, payload) in enumerate(parts, first_counter):
        flagged = bytes((head[0], head[1] | flag)) + head[2:] if flag else head
        body = epochs + counter.to_bytes(8) + tail + payload
        packets.append(flagged + mac(flagged + body) + body)
    return packets


class BatchVerifier:
    """Verifies the packets after a verified datagram, `first`. `header` is its encoded header, or that of a part."""

    def __init__(self, first: Datagram, header: bytes, ring: KeyRing, windows: Windows) -> None:
        self._sender = first.sender
        self._heads = {
            flag: bytes((header[0], first.kind | flag)) + header[2:PROOF_OFFSET] for flag in (0, FIRST, REST)
        }
        self._epochs = header[BODY_OFFSET:COUNTER_OFFSET]
        self._tail = header[INSTANCE_OFFSET:]
        self._header_size = len(header)
        self._key = ring.first
        self._windows = windows

    def take(self, packets: deque[bytes]) -> list[bytes]:
        """Remove the leading datagrams that repeat the header and are authentic and new. Return their payloads."""
        payloads = []
        start = self._header_size
        while packets:
            if self._accept_whole(packets[0]):
                payloads.append(packets.popleft()[start:])
            elif len(packets) > 1 and self._accept_parts(packets[0], packets[1]):
                payloads.append(packets.popleft()[start:] + packets.popleft()[start:])
            else:
                break
        return payloads

    def _accept_whole(self, packet: bytes) -> bool:
        return self._is_authentic(packet, 0) and self._windows.add(self._sender, _counter(packet))

    def _accept_parts(self, first: bytes, rest: bytes) -> bool:
        counter = _counter(first)
        # Above the highest counter, it cannot happen that the window accepts only one of the two.
        if _counter(rest) != counter + 1 or counter <= self._windows.highest(self._sender):
            return False
        if not (self._is_authentic(first, FIRST) and self._is_authentic(rest, REST)):
            return False
        return self._windows.add(self._sender, counter) and self._windows.add(self._sender, counter + 1)

    def _is_authentic(self, packet: bytes, flag: int) -> bool:
        head = self._heads[flag]
        return (
            packet.startswith(head)
            and packet.startswith(self._epochs, BODY_OFFSET)
            and packet.startswith(self._tail, INSTANCE_OFFSET)
            and self._key.is_authentic(head + packet[BODY_OFFSET:], packet[PROOF_OFFSET:BODY_OFFSET])
        )


def _counter(packet: bytes) -> int:
    return int.from_bytes(packet[COUNTER_OFFSET:INSTANCE_OFFSET])
