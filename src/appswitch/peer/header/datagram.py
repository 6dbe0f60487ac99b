"""Encodes and verifies the UDP datagrams between hosts' relays: virtual addresses, client identity and an HMAC.

    version, kind, traffic class    1 byte each
    key                             4: the id of the HMAC's key
    proof                           16: HMAC-SHA256 of everything else, including the payload
    to, sender, counter             8 each: the incarnations (random ids of one run) of the receiving and the sending
                                    relay, and a sequence number for that pair
    instance                        8: the id of the service's receiving socket; 0 in replies, and in an ASK about all
                                    of the host's programs; in a DNS query for a gateway, the asking program or 0
    source, destination             16 each, as in the table, except for loopback (scoped_loopback.py)
    ports                           2 each
    tags                            a length of 2 bytes, then the client's tags, in datagrams from the client
    party                           likewise, in version 2 only: its other attributes; replies have version 1

ASK asks a host which of its programs would receive such datagrams; its payload is an 8-byte number. TELL repeats that
payload and adds one byte: DATA (with the receiver in `instance`), NOBODY or DENIED. A DATA or ANSWER datagram that is
too long is sent in two parts, with FIRST or REST set in the kind (parts.py). NOBODY may carry the refused payload
(relay/other_hosts/returned_datagrams.py). ASK and TELL also find closed sockets (relay/other_hosts/socket_queries.py).

Replays are detected without clocks. A relay chooses a random incarnation at its start, publishes it in its host's rows,
and remembers the counters that it has seen since (window.py). Its successor may take over both, but never only the
incarnation.
"""

import struct
from collections.abc import Callable
from typing import NamedTuple

from appswitch.model.identity import Tags
from appswitch.model.policy.party import Party
from appswitch.peer.header.connection import parse_tags, tags_text
from appswitch.peer.header.keys import MAC_SIZE, KeyRing
from appswitch.peer.header.party import parse_party, party_bytes
from appswitch.peer.header.refused import MalformedHeader, Replayed, Stale, Unauthenticated
from appswitch.peer.header.window import Windows
from appswitch.util import formats

VERSION = formats.DATAGRAM
WITH_PARTY = formats.DATAGRAM_WITH_PARTY
#: The kinds: client to service; service to client; port unreachable; denied by policy; a query; its response.
DATA, ANSWER, NOBODY, DENIED, ASK, TELL = range(6)
#: Flags for DATA and ANSWER.
FIRST, REST = 0x40, 0x80
_KINDS = frozenset({*range(6), *(kind | part for kind in (DATA, ANSWER) for part in (FIRST, REST))})
INCARNATION_SIZE = 8
_HEAD = struct.Struct("!BBB4s")
PROOF_OFFSET = _HEAD.size
BODY_OFFSET = PROOF_OFFSET + MAC_SIZE
COUNTER_OFFSET = BODY_OFFSET + 2 * INCARNATION_SIZE
INSTANCE_OFFSET = COUNTER_OFFSET + 8
_BODY = struct.Struct("!8s8sQQ16s16sHHH")
#: The size of a datagram without tags and payload, in bytes.
HEADER_SIZE = BODY_OFFSET + _BODY.size
#: The largest UDP payload over IPv4.
MAX_SIZE = 65507


class Datagram(NamedTuple):
    """A decoded datagram. The module's docstring describes the fields."""

    kind: int
    traffic_class: int
    to: bytes
    sender: bytes
    counter: int
    instance: int
    source: bytes
    destination: bytes
    source_port: int
    port: int
    tags: Tags
    payload: bytes
    party: Party | None = None


class DatagramCounters:
    """One relay's incarnation, and its counter for each receiver. `random(n)` must return n random bytes.

    A process that continues an incarnation must give a `start` that is above all counters of its predecessors.
    """

    __slots__ = ("_counters", "_start", "incarnation")

    def __init__(self, random: Callable[[int], bytes], start: int = 0) -> None:
        self.incarnation, self._start = random(INCARNATION_SIZE), start
        self._counters: dict[bytes, int] = {}

    def next(self, to: bytes, count: int = 1) -> int:
        """Take the counters for the next `count` datagrams to the relay incarnation `to`, and return the first."""
        last = self._counters.get(to, self._start)
        self._counters[to] = last + count
        return last + 1


def encode(datagram: Datagram, ring: KeyRing) -> bytes:
    """Encode a datagram, authenticated with the ring's first key. Raises ValueError if the tags are too long."""
    header = encode_header(datagram, ring)
    head = header[:PROOF_OFFSET]
    body = header[BODY_OFFSET:] + datagram.payload
    return head + ring.first.mac(head + body) + body


def encode_header(datagram: Datagram, ring: KeyRing) -> bytes:
    """Return what `encode` puts before the payload, but with zeros in place of the proof."""
    kind, traffic_class, *fixed, tags, _, party = datagram
    text = tags_text(tags)
    head = _HEAD.pack(VERSION if party is None else WITH_PARTY, kind, traffic_class, ring.first.id)
    return b"".join((head, bytes(MAC_SIZE), _BODY.pack(*fixed, len(text)), text, party_field(party)))


def party_field(party: Party | None) -> bytes:
    if party is None:
        return b""
    encoded = party_bytes(party)
    return len(encoded).to_bytes(2) + encoded


def verify(data: bytes, ring: KeyRing, incarnation: bytes, windows: Windows) -> Datagram:
    """Verify and return a datagram, and record it in this incarnation's replay `windows`. Raises HeaderRefused."""
    if len(data) < HEADER_SIZE:
        raise MalformedHeader("too short for a datagram between hosts")
    version, kind, traffic_class, key_id = _HEAD.unpack_from(data)
    if version not in (VERSION, WITH_PARTY) or kind not in _KINDS:
        raise MalformedHeader("not a datagram of this version")
    body = data[BODY_OFFSET:]
    if not ring.is_authentic(key_id, data[:PROOF_OFFSET] + body, data[PROOF_OFFSET:BODY_OFFSET]):
        raise Unauthenticated("the datagram is not authenticated by a key of this cluster")
    to, sender, counter, instance, source, destination, source_port, port, length = _BODY.unpack_from(body)
    if len(body) < _BODY.size + length:
        raise MalformedHeader("tags that reach beyond the datagram")
    end = _BODY.size + length
    tags, party = parse_tags(body[_BODY.size : end]), None
    if version == WITH_PARTY:
        start = end + 2
        end = start + int.from_bytes(body[end:start])
        if len(body) < end:
            raise MalformedHeader("attributes that reach beyond the datagram")
        party = parse_party(body[start:end], tags)
    if to != incarnation:
        raise Stale("a stale datagram for an earlier relay")
    if not windows.add(sender, counter):
        raise Replayed(f"datagram {counter} of this sender is replayed or too old")
    payload = body[end:]
    return Datagram(
        kind, traffic_class, to, sender, counter, instance, source, destination, source_port, port, tags, payload, party
    )
