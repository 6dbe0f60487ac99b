"""Caches DNS replies from the service table as complete packets, until the table changes.

A client that resolves a name for each connection sends packets that differ only in source port, IDs and checksums, so a
cached reply only needs those fields patched.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable

from appswitch.limits.bounded_dict import BoundedDict
from appswitch.linux.sockets.sockopt import DNS_PORT

#: Only short packets are cached, so the cache takes about 2 MiB at most.
MAX_ENTRIES = 2048
_MAX_PACKET = 540
#: The offsets of the UDP header's fields and of the DNS message, in an IPv4 packet without options.
_SOURCE_PORT = 20
_PORT = 22
_LENGTH = 24
_CHECKSUM = 26
MESSAGE_OFFSET = 28
_FLAGS = MESSAGE_OFFSET + 2
_DNS_PORT_FIELD = DNS_PORT.to_bytes(2)


class DnsReplyCache:
    """Caches per asker, because a name's meaning depends on who asks. `version` returns the table's version."""

    def __init__(self, version: Callable[[], int]) -> None:
        self._read_version = version
        #: The table's version at which the cached replies are valid.
        self.version = -1
        #: Each reply is stored with its partial UDP checksum, which leaves out the port and the DNS ID.
        self._replies = BoundedDict[tuple[Hashable, bytes], tuple[bytes, int]](MAX_ENTRIES)

    def get(self, asker: Hashable, query: bytes) -> bytes | None:
        """Return the reply packet for this query packet, or None if no equivalent query is cached."""
        if not _is_query(query):
            return None
        if (version := self._read_version()) != self.version:
            self.version = version
            self._replies.clear()
        if (cached := self._replies.get(_key(asker, query))) is None:
            return None
        reply, partial_sum = cached
        port = query[_SOURCE_PORT:_PORT]
        dns_id = query[MESSAGE_OFFSET:_FLAGS]
        checksum = 0xFFFF - (partial_sum + int.from_bytes(port) + int.from_bytes(dns_id)) % 0xFFFF  # RFC 1624
        return b"".join((reply[:_PORT], port, reply[_LENGTH:_CHECKSUM], checksum.to_bytes(2), dns_id, reply[_FLAGS:]))

    def put(self, asker: Hashable, query: bytes, reply: bytes) -> None:
        """Cache the reply to a query that passed all checks. `get` must have been called before the table was read."""
        if _is_query(query) and len(reply) <= _MAX_PACKET:
            words = (int.from_bytes(reply[offset : offset + 2]) for offset in (_CHECKSUM, _PORT, MESSAGE_OFFSET))
            self._replies[_key(asker, query)] = reply, -sum(words) % 0xFFFF

    def clear(self) -> None:
        """Empty the cache. Call this when an asker has changed or ended."""
        self._replies.clear()


def _is_query(packet: bytes) -> bool:
    """Return whether this is a short packet to port 53, in IPv4 without options."""
    return packet[_PORT:_LENGTH] == _DNS_PORT_FIELD and packet[0] == 0x45 and _FLAGS < len(packet) <= _MAX_PACKET


def _key(asker: Hashable, packet: bytes) -> tuple[Hashable, bytes]:
    """Return the cache key: the asker, and the packet without its IDs, checksums and ports."""
    return asker, packet[:4] + packet[6:10] + packet[12:_SOURCE_PORT] + packet[_LENGTH:_CHECKSUM] + packet[_FLAGS:]
