"""Replies from the service table, kept as packets until the table changes.

A client that resolves a name for each connection sends packets that differ only in source port, IDs and checksums.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable

#: Only short packets are kept, so this is about 2 MiB at most.
MAX_ENTRIES, _MAX_PACKET = 2048, 540
#: Offsets in an IPv4 packet without options: of the UDP header's fields, and of the DNS message.
_SOURCE_PORT, _PORT, _LENGTH, _CHECKSUM, MESSAGE = 20, 22, 24, 26, 28
_FLAGS = MESSAGE + 2


class DnsReplies:
    """By asker, because links, scopes and `--wait-for` give one name different meanings. `version`: the table's."""

    def __init__(self, version: Callable[[], int]) -> None:
        self._read_version, self._version = version, -1
        #: Each with the sum of its UDP checksum's words, without the port and the ID.
        self._replies: dict[tuple[Hashable, bytes], tuple[bytes, int]] = {}

    def get(self, asker: Hashable, query: bytes) -> bytes | None:
        """The packet that answers this one, if one like it was `put`."""
        if not _is_query(query):
            return None
        if (version := self._read_version()) != self._version:
            self._version = version
            self._replies.clear()
        if (found := self._replies.get(_key(asker, query))) is None:
            return None
        (reply, partial_sum), port, number = found, query[_SOURCE_PORT:_PORT], query[MESSAGE:_FLAGS]
        checksum = 0xFFFF - (partial_sum + int.from_bytes(port) + int.from_bytes(number)) % 0xFFFF  # RFC 1624
        return b"".join((reply[:_PORT], port, reply[_LENGTH:_CHECKSUM], checksum.to_bytes(2), number, reply[_FLAGS:]))

    def put(self, asker: Hashable, query: bytes, reply: bytes) -> None:
        """For a query that has passed all checks. `get` must have been called before the table was read."""
        if _is_query(query) and len(reply) <= _MAX_PACKET:
            if len(self._replies) >= MAX_ENTRIES:
                del self._replies[next(iter(self._replies))]
            words = (int.from_bytes(reply[at : at + 2]) for at in (_CHECKSUM, _PORT, MESSAGE))
            self._replies[_key(asker, query)] = reply, -sum(words) % 0xFFFF

    def clear(self) -> None:
        """An asker has changed or gone."""
        self._replies.clear()


def _is_query(packet: bytes) -> bool:
    return packet[_PORT:_LENGTH] == b"\0\x35" and packet[0] == 0x45 and _FLAGS < len(packet) <= _MAX_PACKET


def _key(asker: Hashable, packet: bytes) -> tuple[Hashable, bytes]:
    return asker, packet[:4] + packet[6:10] + packet[12:_SOURCE_PORT] + packet[_LENGTH:_CHECKSUM] + packet[_FLAGS:]
