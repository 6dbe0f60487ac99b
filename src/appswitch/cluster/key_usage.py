"""Estimates how many packets each cluster key has sealed (encrypted) on all hosts together, never too few. No I/O.

Nonces are random, so a key may seal at most 2^32 packets (gossip.seal). No host sees them all. Instead, each host
multiplies its own packets by the number of hosts, and adopts any higher count that another host reports. The busiest
host's count is therefore never below the true sum, and includes the packets of hosts that have left.

A key is due for rotation when its count reaches half of that limit.
"""

from collections.abc import Iterable, Mapping

#: The limit of NIST SP 800-38D, 8.3.
LIMIT = 1 << 32
#: The count at which the key is rotated. It is early, because versions that do not count have used the key too.
RENEWAL = LIMIT // 2
_BROADCAST_STEP = LIMIT // 256  # a count is broadcast again when it has grown by this much
_SAVE_AHEAD = 4096  # packets per host that are added to a saved count, so that it need not be saved often
_FIRST_DELAY = 3.0  # seconds in which a host that has just returned learns of a rotation that it has missed
_DELAY_PER_HOST = 10.0  # seconds in which one host's new key reaches the next host


class KeyUsage:
    """The packet count of each key, by name. `saved` is the last result of `to_save` before a restart."""

    def __init__(self, saved: Mapping[str, int]) -> None:
        self._counts, self._saved = dict(saved), dict(saved)
        self._broadcast: dict[str, int] = {}

    def count_of(self, key: str) -> int:
        return self._counts.get(key, 0)

    def add(self, key: str, packets: int, hosts: int) -> None:
        """Count packets that this host has sealed, in a cluster of `hosts` hosts."""
        self._counts[key] = self.count_of(key) + packets * max(1, hosts)

    def merge(self, key: str, count: int) -> None:
        """Adopt another host's count if it is higher. The caller must check that the key exists."""
        count = min(count, LIMIT)
        self._counts[key] = max(self.count_of(key), count)
        self._broadcast[key] = max(self._broadcast.get(key, 0), count)

    def to_broadcast(self, key: str) -> int | None:
        """Return the count to broadcast for this key, or None if it has grown too little since the last broadcast."""
        count = self.count_of(key)
        previous = self._broadcast.get(key, 0)
        has_become_due = previous < RENEWAL <= count
        if count < previous + _BROADCAST_STEP and not has_become_due:
            return None
        self._broadcast[key] = count
        return count

    def to_save(self, hosts: int) -> dict[str, int] | None:
        """Return new counts to save for a restart, or None while the saved ones are still ahead of the real ones."""
        if all(count <= self._saved.get(key, 0) for key, count in self._counts.items()):
            return None
        self._saved = {key: count + _SAVE_AHEAD * max(1, hosts) for key, count in self._counts.items()}
        return dict(self._saved)


def rotation_delay(host: str, other_hosts: Iterable[str]) -> float:
    """Return the seconds for which a host leaves a due rotation to the other live hosts.

    It becomes due on all of them together. They try in the order of their names, because simultaneous rotations would
    each add a key, and fill the ring.
    """
    return _FIRST_DELAY + _DELAY_PER_HOST * sum(other < host for other in other_hosts)


def used_fraction(count: int) -> float:
    """Return the fraction of the limit that a key has used, rounded for display."""
    return round(count / LIMIT, 4)
