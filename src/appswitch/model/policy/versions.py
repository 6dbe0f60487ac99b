"""The versions of a policy, and their order. Pure.

A new version gets the number after the highest that its host knows of. Of two with one number, made apart, the one with
the higher digest wins. Histories merge by union, so all hosts come to the same in any order, and without a clock.
A version lists the ones that its host knew of. Any other that it displaces is *overruled*: a conflict to report.
"""

from __future__ import annotations

import hashlib
import json
import re
import zlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

#: Versions in a history, and the bytes of one that is packed.
KEPT, PACKED_MOST = 10, 512 << 10
#: How many earlier versions a version lists, and how many overruled ones a history keeps beyond `KEPT`.
MAX_ANCESTORS, MAX_OVERRULED = 500, 10
_UNPACKED_MOST = 16 << 20
_ID = re.compile(r"[1-9][0-9]{0,14}-[0-9a-f]{12}")


class Version(NamedTuple):
    """`time` (ISO 8601), `user`, `host` and `note` are for people. `cut`: it ends the connections that it forbids.

    `ancestors` is None in versions applied by 0.2.0, which ignores the field.
    """

    number: int
    text: str
    cut: bool
    time: str
    user: str
    host: str
    note: str
    ancestors: Sequence[str] | None = None

    @property
    def title(self) -> str:
        return f"policy {self.number}"

    def pack(self) -> bytes:
        return compress(self._asdict())

    @classmethod
    def unpack(cls, packed: bytes) -> Version:
        """ValueError."""
        found = decompress(packed)
        fields: list[Any] = [found.get(name) for name in cls._fields] if isinstance(found, dict) else []
        if list(map(type, fields[:-1])) != [int, str, bool, str, str, str, str]:
            raise ValueError("it is not a version of a policy")
        if fields[-1] is not None and not (isinstance(fields[-1], list) and all(map(is_id, fields[-1]))):
            raise ValueError("its ancestors are malformed")
        return cls(*fields)


def compress(value: object) -> bytes:
    return zlib.compress(json.dumps(value).encode())


def decompress(packed: bytes) -> Any:
    """ValueError."""
    try:
        return json.loads(zlib.decompressobj().decompress(packed, _UNPACKED_MOST))
    except (zlib.error, RecursionError) as error:
        raise ValueError(str(error)) from None


def id_of(packed: bytes) -> str:
    """Number and digest, as in 4-9f86d081884c. ValueError."""
    return f"{Version.unpack(packed).number}-{hashlib.sha256(packed).hexdigest()[:12]}"


def is_id(text: object) -> bool:
    return isinstance(text, str) and bool(_ID.fullmatch(text))


def number_of(id_: str) -> int:
    return int(id_.partition("-")[0])


def newest(ids: Iterable[str], count: int = KEPT) -> list[str]:
    """The last `count` versions, oldest first. The last one is in force."""
    return sorted(set(ids), key=lambda id_: (number_of(id_), id_))[-count:]


def is_behind(own: str | None, other: str | None) -> bool:
    return other is not None and (own is None or newest([own, other])[-1] != own)


def overruled(ids: Iterable[str], current: str, ancestors: Sequence[str] | None) -> list[str]:
    """The versions that `current` displaced although its host did not know of them."""
    # Nothing can be said of versions older than all listed ancestors.
    oldest = min(map(number_of, ancestors or [current]))
    unseen = set(ids).difference(ancestors or ())
    return newest((id_ for id_ in unseen if number_of(id_) >= oldest and is_behind(id_, current)), MAX_OVERRULED)


def conflicts(losers: Mapping[str, Version], winner: Version) -> list[str]:
    """The overruled versions worth reporting: the last of each side, unless it has the winner's text."""
    replaced = {id_ for version in losers.values() for id_ in version.ancestors or ()}
    return [id_ for id_, version in losers.items() if id_ not in replaced and version.text != winner.text]


class Peer(NamedTuple):
    """Another live host: the version that it enforces, and whether it is still syncing itself."""

    current: str | None
    syncing: bool


def is_synced(own: str | None, peers: Collection[Peer], *, tried_all: bool) -> bool:
    """Whether a starting host may carry cluster traffic.

    Hosts that start together may all be out of date. They rely on each other only when every other known member has
    been tried (`tried_all`).
    """
    reliable = any(tried_all or not peer.syncing for peer in peers)
    return reliable and not any(is_behind(own, peer.current) for peer in peers)


def is_to_offer(own: str, *, offering: bool, holders: Collection[str], offerers: Collection[str]) -> bool:
    """Is this host to publish the pieces of a version that it has? One host is enough, for all copy its records.

    `holders`, `offerers`: the other live hosts that have the version, and that publish it.
    """
    if offering:
        return all(own < other for other in offerers)
    return not offerers and all(own < other for other in holders)
