"""Decides when to fetch missed rows of the replicated service table, and from whom. No I/O, no clock.

Rows that are known to be missing are fetched after a short delay, in which their broadcast may still arrive. Attempts
alternate between the rows' authors and a random member, which may have them too. A member that joins broadcasts its own
rows. If none arrive for a while, we compare states with it. Only a few such members are asked, however many returned
together, because they already have each other's rows.
"""

import math
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from appswitch.cluster.replica import Replica

#: The initial and the maximum delay before missing rows are fetched, in seconds.
FETCH_DELAY, MAX_FETCH_DELAY = 0.2, 5.0
#: Seconds after a join until we compare states with a member that has sent nothing.
JOIN_DELAY = 1.0
#: The maximum number of members to ask at a time, and of hosts whose rows one fetch requests.
MAX_PEERS, MAX_WANTED = 4, 256


@dataclass(frozen=True, slots=True)
class RepairRequest:
    """A request to `member` for the rows that are newer than `wanted`, or for a full comparison if that is empty."""

    member: str
    wanted: dict[str, bytes] = field(default_factory=dict)


class Repair:
    """One host's repair schedule. `others` returns the other live members' names. Times are seconds of any clock."""

    def __init__(self, replica: Replica, rng: random.Random, others: Callable[[], Sequence[str]]) -> None:
        self._replica, self._rng, self._others = replica, rng, others
        self._joined: dict[str, None] = {}  # an ordered set of the members that have joined
        self._compare_at = self._fetch_at = math.inf
        self._delay = FETCH_DELAY
        self._attempt = self._last_behind = 0

    def joined(self, host: str, now: float) -> None:
        """Note that a member has joined or returned."""
        self._joined[host] = None
        if self._compare_at == math.inf:
            self._compare_at = now + JOIN_DELAY * self._rng.uniform(0.5, 1.0)

    def gone(self, host: str) -> None:
        self._joined.pop(host, None)

    def check(self, now: float) -> None:
        """Schedule a fetch if rows are missing. Call this after each received update."""
        if self._fetch_at == math.inf and self._replica.behind():
            self._fetch_at = now + self._delay * self._rng.uniform(0.5, 1.0)

    def due(self) -> float:
        """Return the time at which `tick` must be called next."""
        return min(self._compare_at, self._fetch_at)

    def tick(self, now: float) -> list[RepairRequest]:
        requests: list[RepairRequest] = []
        if now >= self._compare_at:
            self._compare_at = math.inf
            # Rows may arrive before the news of the join. If that counted as silence, many hosts would ask at once.
            silent = [host for host in self._joined if not self._replica.has_sent_rows(host)]
            self._joined.clear()
            requests += [RepairRequest(host) for host in self._sample(silent)]
        if now >= self._fetch_at:
            self._fetch_at = math.inf
            behind = self._replica.behind()
            if not behind or len(behind) < self._last_behind:  # progress: reset the backoff
                self._delay, self._attempt = FETCH_DELAY, 0
            self._last_behind = len(behind)
            if behind:
                requests += self._fetches(behind)
                self._attempt += 1
                self._delay = min(2 * self._delay, MAX_FETCH_DELAY)
                self.check(now)
        return requests

    def _fetches(self, behind: Sequence[str]) -> list[RepairRequest]:
        """Alternate between the authors and a random member. Start with the authors if only a few hosts are behind."""
        others, version_of = self._others(), self._replica.packed_version
        authors_first, is_even_attempt = len(behind) <= MAX_PEERS, self._attempt % 2 == 0
        if others and authors_first != is_even_attempt:
            return [RepairRequest(self._rng.choice(others), {host: version_of(host) for host in behind[:MAX_WANTED]})]
        # If fetches do not help, the author may have forgotten its versions from before a restart. Comparing tells it.
        futile = self._attempt > 1
        return [RepairRequest(host, {} if futile else {host: version_of(host)}) for host in self._sample(behind)]

    def _sample(self, hosts: Sequence[str]) -> list[str]:
        return self._rng.sample(hosts, min(MAX_PEERS, len(hosts)))
