"""A client's attributes as they travel between hosts. Its tags have a field of their own."""

from __future__ import annotations

from functools import lru_cache

import msgpack

from appswitch.header.refused import Malformed
from appswitch.model.identity import Tags
from appswitch.model.policy.party import Party, outsider

#: Bytes: enough for the longest name, user and host.
PARTY_MOST = 800


@lru_cache(maxsize=1024)
def party_bytes(party: Party) -> bytes:
    """ValueError when it is too long."""
    data = bytes(msgpack.packb([party.outside, party.address, party.uid, party.name, party.user, party.host]))
    if len(data) > PARTY_MOST:
        raise ValueError(f"a client's attributes of {len(data)} bytes, more than {PARTY_MOST}")
    return data


@lru_cache(maxsize=1024)
def parse_party(data: bytes, tags: Tags) -> Party:
    """Of an authentic header. Later versions may add to the list. A client from outside has nothing but an address."""
    try:
        outside, address, uid, name, user, host, *_ = msgpack.unpackb(data[:PARTY_MOST])
    except (ValueError, TypeError):
        raise Malformed("a client's attributes that cannot be read") from None
    if not (
        isinstance(outside, bool)
        and isinstance(address, bytes)
        and len(address) == 16
        and isinstance(uid, int | None)
        and all(isinstance(text, str | None) for text in (name, user, host))
    ):
        raise Malformed("a client's attributes of the wrong types")
    return outsider(address) if outside else Party(name, address, tags, uid, user, host)
