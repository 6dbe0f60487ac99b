"""Encodes a client's policy attributes (its `Party`) for the headers between hosts. Its tags have a separate field."""

from functools import lru_cache

import msgpack

from appswitch.model.identity import Tags
from appswitch.model.policy.party import Party, outsider
from appswitch.peer.header.refused import MalformedHeader

#: The maximum encoded size in bytes, which is enough for the longest name, user and host.
MAX_PARTY_SIZE = 800


@lru_cache(maxsize=1024)
def party_bytes(party: Party) -> bytes:
    """Encode a client's attributes. Raises ValueError if they are too long."""
    data = bytes(msgpack.packb([party.outside, party.address, party.uid, party.name, party.user, party.host]))
    if len(data) > MAX_PARTY_SIZE:
        raise ValueError(f"a client's attributes of {len(data)} bytes, more than {MAX_PARTY_SIZE}")
    return data


@lru_cache(maxsize=1024)
def parse_party(data: bytes, tags: Tags) -> Party:
    """Decode an authenticated header's attributes. Later versions may append more. Outsiders have only an address."""
    try:
        outside, address, uid, name, user, host, *_ = msgpack.unpackb(data[:MAX_PARTY_SIZE])
    except ValueError, TypeError:
        raise MalformedHeader("a client's attributes that cannot be read") from None
    if not (
        isinstance(outside, bool)
        and isinstance(address, bytes)
        and len(address) == 16
        and isinstance(uid, int | None)
        and all(isinstance(text, str | None) for text in (name, user, host))
    ):
        raise MalformedHeader("a client's attributes of the wrong types")
    return outsider(address) if outside else Party(name, address, tags, uid, user, host)
