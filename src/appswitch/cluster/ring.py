"""The cluster's key ring, which all hosts share: the primary key encrypts, and all keys decrypt. Immutable; no I/O.

Any host can change the ring, and it is replicated as a whole. Each key, and the choice of the primary, has a logical
timestamp ("stamp") larger than all that the changing host knew. Merging takes the later of each, so all hosts converge
in whatever order changes arrive. A removed key stays as a tombstone, a name without a secret, so that a host that was
away cannot bring it back. Only the latest tombstones are retained, and they stand for all earlier ones, too.
"""

import base64
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from appswitch.cluster.keys import SIZES, derive

#: The maximum number of installed keys, and of tombstones. The oldest tombstone is forgotten, and its key stays
#: removed. A further key is refused.
MAX_KEYS, MAX_REMOVED = 8, 32
_NAME_PURPOSE = b"appswitch key name 1"
_NAME_SIZE = 6
_MAX_STAMP = 1 << 62


class KeyRefused(ValueError):
    """A key or a change of the ring is invalid. The message is for the user."""


def name_of(secret: bytes) -> str:
    """Return a key's public name: 12 hex digits that reveal nothing about the secret."""
    return derive(secret, _NAME_PURPOSE)[:_NAME_SIZE].hex()


def parse(text: str) -> bytes:
    """Decode a key from base64. Raises KeyRefused, with a message that does not include the text."""
    try:
        decoded = base64.b64decode(text.strip(), validate=True)
    except ValueError:
        decoded = b""
    if len(decoded) not in SIZES:
        raise KeyRefused("a key is 16, 24 or 32 bytes in base64, such as `head -c 32 /dev/urandom | base64` prints")
    return decoded


@dataclass(frozen=True, slots=True)
class RingEntry:
    """One key of the ring. `secret` is None if the key was removed."""

    stamp: int
    secret: bytes | None = field(repr=False)

    @property
    def _order(self) -> tuple[int, bool]:
        return self.stamp, self.secret is not None


@dataclass(frozen=True, slots=True)
class Ring:
    """The keys by name (`known`), and the name of the installed key that encrypts (`primary`), chosen at `stamp`."""

    known: Mapping[str, RingEntry]
    primary: str
    stamp: int

    @classmethod
    def initial(cls, secret: bytes) -> Ring:
        """Return the ring of a new cluster, or of a host that has only a token. Any other ring supersedes it."""
        name = name_of(secret)
        return cls({name: RingEntry(0, secret)}, name, 0)

    @property
    def names(self) -> list[str]:
        """The names of the installed keys: the primary, then the others from newest to oldest."""
        installed = [name for name, key in self.known.items() if key.secret is not None and name != self.primary]
        return [self.primary, *sorted(installed, key=lambda name: (-self.known[name].stamp, name))]

    @property
    def secrets(self) -> list[bytes]:
        """The secrets, in the order of `names`: the primary's first."""
        return [secret for name in self.names if (secret := self.known[name].secret) is not None]

    @property
    def secret(self) -> bytes:
        return self.secrets[0]

    def has(self, name: str) -> bool:
        key = self.known.get(name)
        return key is not None and key.secret is not None

    @property
    def newer_than_primary(self) -> str | None:
        """The name of the newest key that was added after the primary, if any."""
        return next((name for name in self.names if self.known[name].stamp > self.known[self.primary].stamp), None)

    def add(self, secret: bytes) -> Ring:
        """Return the ring with this key added. Raises KeyRefused if there are too many."""
        if self.has(name_of(secret)):
            return self
        if len(self.names) >= MAX_KEYS:
            raise KeyRefused(f"there are {MAX_KEYS} keys already: remove one that is no longer used")
        return self._with(name_of(secret), RingEntry(self._next_stamp(), secret))

    def use(self, name: str) -> Ring:
        """Return the ring with this key as the primary. Raises KeyRefused if it is unknown."""
        self._check(name)
        return self if name == self.primary else Ring(self.known, name, self._next_stamp())

    def remove(self, name: str) -> Ring:
        """Return the ring without this key. Raises KeyRefused if it is the primary or unknown."""
        self._check(name)
        if name == self.primary:
            raise KeyRefused(f"key {name} is the primary key: make another one primary first, with `appswitch key use`")
        return self._with(name, RingEntry(self._next_stamp(), None))

    def merge(self, other: Ring) -> Ring:
        """Return the ring that has the later change of each key, and the later choice of the primary."""
        chosen = max(self, other, key=lambda ring: (ring.stamp, ring.primary))
        known = dict(self.known)
        for name, key in other.known.items():
            if name not in known or key._order > known[name]._order:
                known[name] = key
        for name in (*self._forgotten(other), *other._forgotten(self)):
            if name != chosen.primary:
                del known[name]
        primary = known[chosen.primary]
        if primary.secret is None:
            # One side removed the key while the other made it primary. The choice as primary wins.
            known[chosen.primary] = RingEntry(primary.stamp + 1, chosen.secret)
        return Ring(_bounded(known, chosen.primary), chosen.primary, chosen.stamp)

    def _forgotten(self, other: Ring) -> list[str]:
        """Return the keys of `other` that this ring lacks, and that are older than its full set of tombstones."""
        stamps = [key.stamp for key in self.known.values() if key.secret is None]
        horizon = min(stamps) if len(stamps) >= MAX_REMOVED else 0
        return [name for name in other.names if name not in self.known and other.known[name].stamp < horizon]

    def _check(self, name: str) -> None:
        if not self.has(name):
            raise KeyRefused(f"unknown key {name!r}: see `appswitch key list`")

    def _next_stamp(self) -> int:
        return 1 + max(self.stamp, *(key.stamp for key in self.known.values()))

    def _with(self, name: str, key: RingEntry) -> Ring:
        return Ring(_bounded({**self.known, name: key}, self.primary), self.primary, self.stamp)

    def document(self) -> dict[str, Any]:
        """Serialize as {"keys": [[name, stamp, hex secret | null], ...], "primary": [name, stamp]}."""
        keys = [[name, key.stamp, key.secret and key.secret.hex()] for name, key in sorted(self.known.items())]
        return {"keys": keys, "primary": [self.primary, self.stamp]}

    @classmethod
    def of(cls, document: Any) -> Ring:
        """Parse an untrusted `document`. Raises ValueError if it is invalid."""
        try:
            keys, (primary, stamp) = document["keys"], document["primary"]
            if len(keys) > MAX_KEYS + MAX_REMOVED:
                raise ValueError("too many keys")
            known = {name: _key(name, key_stamp, secret) for name, key_stamp, secret in keys}
            ring = cls(known, primary, _stamp(stamp))
            if not ring.has(primary):
                raise ValueError("a ring without its primary")
        except (KeyError, TypeError) as error:
            raise ValueError(f"not a ring of keys: {error}") from None
        return ring


def _key(name: object, stamp: object, secret: object) -> RingEntry:
    if not isinstance(name, str) or len(name) != 2 * _NAME_SIZE or set(name) - set("0123456789abcdef"):
        raise ValueError("not a key's name")
    if secret is None:
        return RingEntry(_stamp(stamp), None)
    if not isinstance(secret, str) or len(secret) not in {2 * size for size in SIZES}:
        raise ValueError("not a key")
    decoded = bytes.fromhex(secret)
    if name_of(decoded) != name:
        raise ValueError("a key under another's name")
    return RingEntry(_stamp(stamp), decoded)


def _stamp(value: object) -> int:
    if type(value) is not int or not 0 <= value < _MAX_STAMP:
        raise ValueError("not a stamp")
    return value


def _bounded(known: Mapping[str, RingEntry], primary: str) -> dict[str, RingEntry]:
    """Drop the oldest keys and tombstones beyond their limits, but never the primary."""

    def latest(names: Iterable[str], limit: int) -> list[str]:
        return sorted(names, key=lambda name: (name == primary, known[name].stamp, name), reverse=True)[:limit]

    installed = latest((name for name, key in known.items() if key.secret is not None), MAX_KEYS)
    removed = latest((name for name, key in known.items() if key.secret is None), MAX_REMOVED)
    return {name: known[name] for name in (*installed, *removed)}
