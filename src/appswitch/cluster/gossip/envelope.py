"""Frames gossip datagrams. From the outside in, the layers are label, encryption, checksum, compression and compound.

The label identifies the cluster, and a compound packs several messages into one. The order is exactly memberlist's.
Each layer may occur only once, which limits how far a hostile datagram can expand.
"""

import zlib
from collections.abc import Sequence

from appswitch.cluster.gossip.lzw import expand
from appswitch.cluster.gossip.refused import Rejected
from appswitch.cluster.gossip.seal import OVERHEAD, SealingKeys
from appswitch.cluster.gossip.wire import Fields, Kind, malformed, unpack

#: The maximum size of a received datagram in bytes, both before and after decompression.
MAX_DATAGRAM = 65536
#: The bytes that a compound adds once, and for each message.
COMPOUND_HEADER, COMPOUND_PART = 2, 2
MAX_PARTS = 255
_CRC_HEADER = 5


def label_header(label: bytes) -> bytes:
    """Return the prefix of every packet and stream of the cluster. It is empty if the cluster has no label."""
    return bytes([Kind.LABEL, len(label)]) + label if label else b""


def make_compound(messages: Sequence[bytes]) -> bytes:
    """Combine 1 to 255 messages into one."""
    if len(messages) == 1:
        return messages[0]
    parts = [bytes([Kind.COMPOUND, len(messages)])]
    parts.extend(len(message).to_bytes(2, "big") for message in messages)
    parts.extend(messages)
    return b"".join(parts)


def split_compound(message: bytes) -> list[bytes]:
    """Return the messages of a compound. Any other message is returned as a list of one."""
    if not message or message[0] != Kind.COMPOUND:
        return [message]
    count = message[1] if len(message) > 1 else 0
    offset = COMPOUND_HEADER + COMPOUND_PART * count
    if len(message) < offset:
        raise malformed("a compound that is cut off")
    parts: list[bytes] = []
    for index in range(count):
        length_offset = COMPOUND_HEADER + COMPOUND_PART * index
        length = int.from_bytes(message[length_offset : length_offset + COMPOUND_PART], "big")
        if offset + length > len(message):
            raise malformed("a compound that is cut off")
        parts.append(message[offset : offset + length])
        offset += length
    return parts


def add_crc(message: bytes) -> bytes:
    """Prefix the message with the CRC-32 that peers of protocol version 5 check."""
    return bytes([Kind.CRC]) + zlib.crc32(message).to_bytes(4, "big") + message


def expand_fields(fields: Fields, limit: int) -> bytes:
    """Return the decompressed contents of a COMPRESS message."""
    if fields.number(b"Algo", 255) != 0:
        raise malformed("an unknown compression")
    return expand(fields.octets(b"Buf", limit), limit)


class Envelope:
    """Wraps and unwraps datagrams with one cluster's label and keys."""

    def __init__(self, label: str, keys: SealingKeys | None, packet: int) -> None:
        """`packet` is the maximum size of a whole datagram. Raises ValueError if the label exceeds 255 bytes."""
        self.label = label.encode()
        if len(self.label) > 255:
            raise ValueError("a cluster's label has at most 255 octets")
        self.keys = keys
        self._header = label_header(self.label)
        overhead = len(self._header) + (OVERHEAD if keys else _CRC_HEADER)
        #: The bytes available for messages in one datagram, including the compound's headers.
        self.capacity = packet - overhead

    def wrap(self, message: bytes, *, crc: bool = False) -> bytes:
        """Return the datagram for a message or compound. `crc` adds a checksum, unless the datagram is encrypted."""
        if self.keys is not None:
            return self._header + self.keys.seal(message, self.label)
        return self._header + (add_crc(message) if crc else message)

    def unwrap(self, datagram: bytes) -> list[bytes]:
        """Return the individual messages of a datagram. Raises Rejected if it is invalid."""
        if len(datagram) > MAX_DATAGRAM:
            raise Rejected("oversized", f"a datagram over {MAX_DATAGRAM} octets")
        message = self._strip_label(datagram)
        if self.keys is not None:
            message = self.keys.open(message, self.label)
        if message[:1] == b"\x0c":  # Kind.CRC
            if len(message) < _CRC_HEADER or zlib.crc32(message[_CRC_HEADER:]) != int.from_bytes(message[1:5], "big"):
                raise malformed("the checksum is wrong")
            message = message[_CRC_HEADER:]
        if message[:1] == b"\x09":  # Kind.COMPRESS
            message = expand_fields(unpack(message[1:]), MAX_DATAGRAM)
        return split_compound(message)

    def _strip_label(self, datagram: bytes) -> bytes:
        if not self._header:
            if datagram[:1] == b"\xf4":  # Kind.LABEL
                raise Rejected("foreign_cluster", "a packet with a label")
            return datagram
        if not datagram.startswith(self._header):
            raise Rejected("foreign_cluster", "a packet without this cluster's label")
        return datagram[len(self._header) :]
