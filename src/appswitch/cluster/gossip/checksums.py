"""Finds missed updates within seconds, by a checksum of the delegate's (the application's) state in each ack.

A broadcast is sent a fixed number of times to random members, so it occasionally misses one. The checksum is the XOR of
a hash of each part's name and version. The XOR of two members' checksums, their *difference*, therefore depends only on
the parts in which they disagree, however much the others change. A member looks at the difference after each probe:

- If one of its recent updates made exactly that difference, the peer lacks it, and gets it again in one datagram.
- A difference usually comes from updates that are still spreading, and is never seen again. One that recurs starts a
  comparison (sync.py). Comparisons of the same difference become ever rarer, because they may be futile.

Only the ack that ends a member's own probe counts, and comparisons have a rate limit, so peers cannot cause much work.
"""

import functools
import hashlib

#: The size of a checksum in bytes. After a collision, the periodic comparison still finds the difference.
SIZE = 4
#: How many differences are remembered.
MAX_DIFFERENCES = 32
#: The rate limit: one comparison for this many probes on average, and at most this many in quick succession.
PROBES_PER_COMPARISON, MAX_BURST = 16, 4


@functools.lru_cache(256)
def of_part(name: str, version: bytes) -> int:
    """Return what one part of the state contributes to the checksum."""
    return int.from_bytes(hashlib.blake2b(version + name.encode(), digest_size=SIZE).digest())


def pack(checksum: int) -> bytes:
    return checksum.to_bytes(SIZE)


def difference(checksum: int, payload: bytes) -> int:
    """Return the difference from the checksum in an ack's payload, or 0 if the peer sent none."""
    return checksum ^ int.from_bytes(payload) if len(payload) == SIZE else 0


class Differences:
    """Counts how often each recent difference has been seen, and decides when to compare."""

    def __init__(self) -> None:
        self._counts: dict[int, int] = {}  # the least recently seen comes first
        self._credit = MAX_BURST * PROBES_PER_COMPARISON  # in probes

    def should_compare(self, difference: int) -> bool:
        """Note a probe's difference. Return true the 2nd, 4th, 8th (and so on) time, within the rate limit."""
        self._credit = min(self._credit + 1, MAX_BURST * PROBES_PER_COMPARISON)
        if not difference:
            return False
        count = self._counts[difference] = self._counts.pop(difference, 0) + 1
        if len(self._counts) > MAX_DIFFERENCES:
            del self._counts[next(iter(self._counts))]
        if count == 1 or count.bit_count() != 1 or self._credit < PROBES_PER_COMPARISON:
            return False
        self._credit -= PROBES_PER_COMPARISON
        return True
