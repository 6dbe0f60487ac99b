"""Writes and verifies the header of a TCP connection between hosts: the client's identity, valid once for one listener.

It is a PROXY header with four custom fields: the proof, which names the target (instance, epoch) and the writer
(sender, counter, key); the client's tags; its other attributes; and last,
an HMAC of all preceding bytes. Replays are detected without clocks: the server's host chooses a random epoch when
it opens the listener, and remembers the counters that it has seen since. An *instance* is one listener of a service,
and its *row* is its entry in the service table. A `Party` describes the client to the policy.
"""

import struct
from collections.abc import Callable
from functools import lru_cache
from typing import NamedTuple

from appswitch.model.address import is_loopback
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.identity import MAX_TAGS_SIZE, Tags
from appswitch.model.policy.party import Party
from appswitch.model.routing.resolve import may_deliver
from appswitch.model.service import Service
from appswitch.peer.header import proxy2
from appswitch.peer.header.keys import MAC_SIZE, KeyRing
from appswitch.peer.header.party import parse_party, party_bytes
from appswitch.peer.header.refused import MalformedHeader, Misdirected, Replayed, Stale, Unauthenticated
from appswitch.peer.header.window import Windows

EPOCH_SIZE = SENDER_SIZE = 8
#: TLV types from the range that the PROXY protocol reserves for applications.
_PROOF, _TAGS, _MAC, _PARTY = 0xE0, 0xE1, 0xE2, 0xE3
_PROOF_VALUE = struct.Struct("!Q8s8sQ4s")
_PROOF_FIELD = struct.Struct("!BHQ8s8sQ4s")
_EMPTY_MAC_FIELD = proxy2.field(_MAC, bytes(MAC_SIZE))
#: Once a worker has reached this many listeners of other hosts, it continues as a new sender.
_MAX_EPOCHS = 10_000


class Header(NamedTuple):
    """The contents of a header: the virtual addresses of both sides, the client's identity, and the replay protection.

    `instance` and `epoch` come from the service's row. `sender` is the writer's temporary id of 8 random bytes, and
    `counter` numbers its headers to that epoch, from 1.
    """

    client: bytes
    client_port: int
    server: bytes
    server_port: int
    tags: Tags
    instance: int
    epoch: bytes
    sender: bytes
    counter: int
    party: Party


class Sender:
    """Writes headers, each with a new counter. `random(n)` must return n random bytes."""

    def __init__(self, random: Callable[[int], bytes]) -> None:
        self._random = random
        self._id = random(SENDER_SIZE)
        self._counters: dict[bytes, int] = {}

    def write(
        self,
        ring: KeyRing,
        row: Service,
        client: bytes,
        client_port: int,
        server: bytes,
        server_port: int,
        tags: Tags,
        party: Party,
    ) -> bytes:
        """Return the next header for a connection to the instance `row`."""
        count = self._counters.get(row.epoch, 0) + 1
        if count == 1 and len(self._counters) >= _MAX_EPOCHS:
            self._counters.clear()  # with a new sender id, all counters can restart
            self._id = self._random(SENDER_SIZE)
        self._counters[row.epoch] = count
        header = Header(client, client_port, server, server_port, tags, row.instance, row.epoch, self._id, count, party)
        return encode(header, ring)


def encode(header: Header, ring: KeyRing) -> bytes:
    """Encode a header, authenticated with the ring's first key. Raises ValueError if its tags are too long."""
    client, client_port, server, server_port, tags, instance, epoch, sender, counter, party = header
    key = ring.first
    proof = _PROOF_FIELD.pack(_PROOF, _PROOF_VALUE.size, instance, epoch, sender, counter, key.id)
    fields = b"".join((proof, _tags_field(tags), proxy2.field(_PARTY, party_bytes(party)), _EMPTY_MAC_FIELD))
    data = proxy2.encode(client, client_port, server, server_port, fields)[:-MAC_SIZE]
    return data + key.mac(data)


def pattern(
    ring: KeyRing,
    client: bytes,
    server: bytes,
    port: int,
    tags: Tags,
    instance: int,
    epoch: bytes,
    sender: bytes,
    party: Party,
) -> bytes:
    """Return a template for one client's headers to one instance: no MAC, and 0 as client port and counter."""
    return encode(Header(client, 0, server, port, tags, instance, epoch, sender, 0, party), ring)[:-MAC_SIZE]


def verify(
    data: bytes, ring: KeyRing, row: Service, windows: Windows, engine_namespace: EngineNamespace | None = None
) -> Header:
    """Verify and return the header at the start of `data`, for the instance `row`. Raises HeaderRefused.

    It is recorded in `windows`, the replay windows of the row's epoch. If the server is a container, `engine_namespace`
    has the addresses that its container engine gave it.
    """
    client, client_port, server, server_port, fields = proxy2.decode(data)
    proof = tags = party_value = None
    for kind, value in fields:
        if kind == _PROOF:
            if proof is not None or len(value) != _PROOF_VALUE.size:
                raise MalformedHeader("the field that proves the header is there twice, or of another version")
            proof = value
        elif kind == _TAGS:
            if tags is not None:
                raise MalformedHeader("two fields with tags")
            tags = value
        elif kind == _PARTY:
            if party_value is not None:
                raise MalformedHeader("two fields with the client's attributes")
            party_value = value
    if proof is None or tags is None or party_value is None:
        raise MalformedHeader("a PROXY header without an identity")
    kind, mac = fields[-1]
    length = proxy2.size(data)
    if kind != _MAC or len(mac) != MAC_SIZE:
        raise MalformedHeader("a header that does not end with its proof")
    instance, epoch, sender, counter, key_id = _PROOF_VALUE.unpack(proof)
    if not ring.is_authentic(key_id, data[: length - MAC_SIZE], mac):
        raise Unauthenticated("the header is not authenticated by a key of this cluster")
    pairs = parse_tags(tags)
    party = parse_party(party_value, pairs)
    header = Header(client, client_port, server, server_port, pairs, instance, epoch, sender, counter, party)
    is_engine_address = engine_namespace is not None and engine_namespace.attachment(server) is not None
    private = engine_namespace is not None and engine_namespace.private and is_loopback(server)
    is_for_row = instance == row.instance and not private
    if not (is_for_row and may_deliver(row, client, server, server_port, party, is_engine_address)):
        raise Misdirected("a header for another service or instance")
    if epoch != row.epoch:
        raise Stale("a stale header for an earlier listener")
    if not windows.add(sender, counter):
        raise Replayed(f"header {counter} of this sender is replayed or too old")
    return header


@lru_cache(maxsize=1024)
def _tags_field(tags: Tags) -> bytes:
    return proxy2.field(_TAGS, tags_text(tags))


@lru_cache(maxsize=1024)
def tags_text(tags: Tags) -> bytes:
    """Return the wire form of tags. Raises ValueError if they are too long."""
    value = ",".join([f"{key}={value}" for key, value in tags]).encode()
    if len(value) > MAX_TAGS_SIZE:
        raise ValueError(f"tags of {len(value)} bytes, more than {MAX_TAGS_SIZE}")
    return value


@lru_cache(maxsize=1024)
def parse_tags(value: bytes) -> Tags:
    """Parse the tags of an authenticated header. Its writer is in the cluster, but may run another version."""
    if len(value) > MAX_TAGS_SIZE:
        raise MalformedHeader("too many tags")
    try:
        pairs = [text.partition("=") for text in value.decode().split(",")] if value else []
    except UnicodeDecodeError:
        raise MalformedHeader("tags that are not text") from None
    if not all(key and sign and val for key, sign, val in pairs):
        raise MalformedHeader("tags that are not key=value")
    return tuple((key, val) for key, _, val in pairs)
