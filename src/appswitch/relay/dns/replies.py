"""Caches DNS replies as complete packets, until the service table changes.

A client that resolves a name for each connection sends packets that differ only in source port, IDs and checksums, so a
cached reply only needs those fields patched.
"""

from collections.abc import Callable, Hashable, Sequence
from itertools import cycle

from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.util.limits.bounded_dict import BoundedDict

#: Only short packets are cached, so the cache takes about 3 MiB, and more only for replies that vary.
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


class CachedReply:
    """The reply packets for one query, which take turns. `is_outside` means that they are a server's."""

    __slots__ = ("_turns", "expires_at", "is_outside", "varies")

    def __init__(self, replies: Sequence[bytes], expires_at: float, *, is_outside: bool) -> None:
        with_sums = {reply: (reply, _partial_sum(reply)) for reply in set(replies)}
        self._turns = cycle([with_sums[reply] for reply in replies])
        self.expires_at = expires_at
        self.is_outside = is_outside
        self.varies = len(with_sums) > 1

    def next_for(self, query: bytes) -> bytes:
        """Return the next reply, with the port and the DNS ID of this query packet."""
        reply, partial_sum = next(self._turns)
        port = query[_SOURCE_PORT:_PORT]
        dns_id = query[MESSAGE_OFFSET:_FLAGS]
        checksum = 0xFFFF - (partial_sum + int.from_bytes(port + dns_id)) % 0xFFFF  # RFC 1624
        return b"".join((reply[:_PORT], port, reply[_LENGTH:_CHECKSUM], checksum.to_bytes(2), dns_id, reply[_FLAGS:]))


class DnsReplyCache:
    """Caches per asker, because a name's meaning depends on who asks. `version` returns the table's version."""

    def __init__(self, version: Callable[[], int]) -> None:
        self._read_version = version
        #: The table's version at which the cached replies are valid.
        self.version = -1
        self._replies = BoundedDict[tuple[Hashable, bytes], CachedReply](MAX_ENTRIES)

    def get(self, asker: Hashable, query: bytes) -> CachedReply | None:
        """Return the reply to an equivalent query packet, if one is cached. The caller checks its expiry."""
        if not is_query(query):
            return None
        if (version := self._read_version()) != self.version:
            self.version = version
            self._replies.clear()
        return self._replies.get(_key(asker, query))

    def put(
        self, asker: Hashable, query: bytes, replies: Sequence[bytes], expires_at: float, *, is_outside: bool
    ) -> None:
        """Cache the replies to a query that passed all checks. Call `get` before the table is read."""
        if replies and max(map(len, replies)) <= _MAX_PACKET:
            self._replies[_key(asker, query)] = CachedReply(replies, expires_at, is_outside=is_outside)

    def clear(self) -> None:
        """Empty the cache. Call this when an asker has changed or ended."""
        self._replies.clear()


def _partial_sum(reply: bytes) -> int:
    """Return the sum for a packet's UDP checksum, without the port and the DNS ID."""
    words = (int.from_bytes(reply[offset : offset + 2]) for offset in (_CHECKSUM, _PORT, MESSAGE_OFFSET))
    return -sum(words) % 0xFFFF


def is_query(packet: bytes) -> bool:
    """Return whether this is a short packet to port 53, in IPv4 without options."""
    return packet[_PORT:_LENGTH] == _DNS_PORT_FIELD and packet[0] == 0x45 and _FLAGS < len(packet) <= _MAX_PACKET


def _key(asker: Hashable, packet: bytes) -> tuple[Hashable, bytes]:
    """Return the cache key: the asker, and the packet without its IDs, checksums and ports."""
    return asker, packet[:4] + packet[6:10] + packet[12:_SOURCE_PORT] + packet[_LENGTH:_CHECKSUM] + packet[_FLAGS:]
