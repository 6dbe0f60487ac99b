"""How many packets each of the cluster's keys has sealed on all hosts together: never too few. Pure.

A sealed packet has a random nonce, so one key may seal no more than 2^32 of them (gossip.seal). Nobody sees them all:
each host counts a packet of its own once for every host there is, and takes over what another host has counted if that
is more. So the busiest host's count is never below the sum, and has in it what hosts that are gone had sealed.
"""

from __future__ import annotations

from collections.abc import Mapping

#: NIST SP 800-38D, 8.3.
LIMIT = 1 << 32
#: Then another key is to seal: early, for versions that do not count have sealed with it, too.
RENEWAL = LIMIT // 2
#: A count is told to others when it has grown by so much, and kept so many packets of each host ahead.
_TOLD, _AHEAD = LIMIT // 256, 4096


class Wear:
    """By the keys' names. `kept`: what `to_keep` gave last, before a restart."""

    def __init__(self, kept: Mapping[str, int]) -> None:
        self._counts, self._kept = dict(kept), dict(kept)
        self._told: dict[str, int] = {}

    def of(self, key: str) -> int:
        return self._counts.get(key, 0)

    def add(self, key: str, packets: int, hosts: int) -> None:
        """This host has sealed so many more, and so many hosts there are."""
        self._counts[key] = self.of(key) + packets * max(1, hosts)

    def heard(self, key: str, count: int) -> None:
        """Another host has counted so many; it is for the caller to see that there is such a key."""
        count = min(count, LIMIT)
        self._counts[key] = max(self.of(key), count)
        self._told[key] = max(self._told.get(key, 0), count)

    def to_tell(self, key: str) -> int | None:
        """What others should hear of this key; None while they know enough."""
        count = self.of(key)
        if count < self._told.get(key, 0) + _TOLD:
            return None
        self._told[key] = count
        return count

    def to_keep(self, hosts: int) -> dict[str, int] | None:
        """What a restart is to begin with, no less than will have been counted then; None while that holds."""
        if all(count <= self._kept.get(key, 0) for key, count in self._counts.items()):
            return None
        self._kept = {key: count + _AHEAD * max(1, hosts) for key, count in self._counts.items()}
        return dict(self._kept)


def worn(count: int) -> float:
    """The part of its packets that a key has sealed, for people."""
    return round(count / LIMIT, 4)
