"""Encodes the versions of a cluster's policy, and orders them without a clock.

A new version gets the number after the highest that its host knows. If two hosts choose the same number, the higher
digest wins. Histories merge by union, so all hosts converge in any order. A version lists its *ancestors*, the versions
that its host knew. Any other version that it displaces is *overruled*, which is reported as a conflict.

The same text on both sides is no conflict. One is detected while the winner is at most 500 versions ahead.
"""

import hashlib
import json
import re
import zlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

#: The number of versions in a history, and the maximum size in bytes of a packed version.
HISTORY_LENGTH, MAX_PACKED_SIZE = 10, 512 << 10
#: How many ancestors a version lists, and how many overruled versions a history keeps beyond HISTORY_LENGTH.
MAX_ANCESTORS, MAX_OVERRULED = 500, 10
_MAX_UNPACKED_SIZE = 16 << 20
_ID = re.compile(r"[1-9][0-9]{0,14}-[0-9a-f]{12}")


class Version(NamedTuple):
    """One version of the policy. The field names are JSON keys.

    `time` (ISO 8601), `user`, `host` and `note` are informational. With `cut`, applying it closes the connections that
    it forbids. `ancestors` is None in versions that were stored without it.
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
        """Decode the result of `pack`. Raises ValueError if it is malformed."""
        document = decompress(packed)
        fields: list[Any] = [document.get(name) for name in cls._fields] if isinstance(document, dict) else []
        if list(map(type, fields[:-1])) != [int, str, bool, str, str, str, str]:
            raise ValueError("it is not a version of a policy")
        if fields[-1] is not None and not (isinstance(fields[-1], list) and all(map(is_id, fields[-1]))):
            raise ValueError("its ancestors are malformed")
        return cls(*fields)


def compress(value: object) -> bytes:
    return zlib.compress(json.dumps(value).encode())


def decompress(packed: bytes) -> Any:
    """Decode the result of `compress`. Raises ValueError if it is malformed or too large."""
    try:
        return json.loads(zlib.decompressobj().decompress(packed, _MAX_UNPACKED_SIZE))
    except (zlib.error, RecursionError) as error:
        raise ValueError(str(error)) from None


def id_of(packed: bytes) -> str:
    """Return a packed version's ID: its number and digest, as in 4-9f86d081884c. Raises ValueError if malformed."""
    return f"{Version.unpack(packed).number}-{hashlib.sha256(packed).hexdigest()[:12]}"


def is_id(text: object) -> bool:
    return isinstance(text, str) and bool(_ID.fullmatch(text))


def number_of(id_: str) -> int:
    return int(id_.partition("-")[0])


def newest(ids: Iterable[str], count: int = HISTORY_LENGTH) -> list[str]:
    """Return the newest `count` IDs, oldest first. The last one is in force."""
    return sorted(set(ids), key=lambda id_: (number_of(id_), id_))[-count:]


def is_behind(own: str | None, other: str | None) -> bool:
    """Return whether the version `own` is older than `other`. None means no version."""
    return other is not None and (own is None or newest([own, other])[-1] != own)


def overruled(ids: Iterable[str], current: str, ancestors: Sequence[str] | None) -> list[str]:
    """Return the versions that `current` displaced although its host did not know them."""
    # Versions older than all listed ancestors cannot be judged.
    oldest = min(map(number_of, ancestors or [current]))
    unseen = set(ids).difference(ancestors or ())
    return newest((id_ for id_ in unseen if number_of(id_) >= oldest and is_behind(id_, current)), MAX_OVERRULED)


def conflicts(losers: Mapping[str, Version], winner: Version) -> list[str]:
    """Return the overruled versions worth reporting: the last of each branch, unless it has the winner's text."""
    replaced = {id_ for version in losers.values() for id_ in version.ancestors or ()}
    return [id_ for id_, version in losers.items() if id_ not in replaced and version.text != winner.text]


class PeerVersion(NamedTuple):
    """Another live host: the version that it enforces, and whether it is still syncing itself."""

    current: str | None
    syncing: bool


def is_synced(own: str | None, peers: Collection[PeerVersion], *, tried_all: bool) -> bool:
    """Return whether a starting host's policy is current enough for it to carry cluster traffic.

    Hosts that start together may all be out of date. They rely on each other only when every other known member has
    been tried (`tried_all`).
    """
    reliable = any(tried_all or not peer.syncing for peer in peers)
    return reliable and not any(is_behind(own, peer.current) for peer in peers)


def should_offer(own: str, *, offering: bool, holders: Collection[str], offerers: Collection[str]) -> bool:
    """Return whether the host `own` should publish a version that it has. One host is enough, so the lowest name wins.

    `holders` are the other live hosts that have the version, and `offerers` are those that publish it.
    """
    if offering:
        return all(own < other for other in offerers)
    return not offerers and all(own < other for other in holders)
