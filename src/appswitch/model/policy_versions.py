"""The versions of a policy, and their order. Pure.

A new version gets the number after the highest that its host knows of. Of two with one number, made apart, the one with
the higher digest wins. Histories merge by union, so all hosts come to the same in any order, and without a clock.
"""

from __future__ import annotations

import hashlib
import json
import re
import zlib
from collections.abc import Collection, Iterable
from typing import Any, NamedTuple

#: Versions in a history, and the bytes of one that is packed.
KEPT, PACKED_MOST = 10, 512 << 10
_UNPACKED_MOST = 16 << 20
_ID = re.compile(r"[1-9][0-9]{0,14}-[0-9a-f]{12}")


class Version(NamedTuple):
    """`time` (ISO 8601), `user`, `host` and `note` are for people. `cut`: it ends the connections that it forbids."""

    number: int
    text: str
    cut: bool
    time: str
    user: str
    host: str
    note: str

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
        if list(map(type, fields)) != [int, str, bool, str, str, str, str]:
            raise ValueError("it is no version of a policy")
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


def newest(ids: Iterable[str]) -> list[str]:
    """Those that a history keeps. The last one is in force."""
    return sorted(set(ids), key=lambda id_: (number_of(id_), id_))[-KEPT:]


def is_to_offer(own: str, *, offering: bool, holders: Collection[str], offerers: Collection[str]) -> bool:
    """Is this host to publish the pieces of a version that it has? One host is enough, for all copy its records.

    `holders`, `offerers`: the other live hosts that have the version, and that publish it.
    """
    if offering:
        return all(own < other for other in offerers)
    return not offerers and all(own < other for other in holders)
