"""Decides when an admin host removes an *ephemeral* host: one whose certificate states how long it may be absent.

From one side, a dead fleet looks like a broken network. So absence counts only while this admin is awake and *in
contact*, and starts from zero after each interruption. It is in contact if it reaches more than half of the members; or
more than half of the permanent members, and not only itself. Absent members do not count for this if they are *written
off*: they announced their shutdown, or a new host has since joined with their token, one for each.

An admin that reaches some members, but too few to be in contact, removes a host after its absence plus 24 hours. One
that is not in contact and reaches no other member removes nobody.
"""

from collections import Counter
from collections.abc import Collection

from appswitch.features.secure.trust.certificates import CertifiedHost
from appswitch.features.secure.trust.ledger import Ledger

#: With more seconds than this between two observations, this host was asleep or stalled.
MAX_GAP = 5.0
#: A host is gone after this many further seconds of absence, in total, in which an admin has reached only a minority.
MINORITY_DELAY = 24 * 3600.0


class AbsenceJudge:
    """Tracks the absences that the admin host `own_key` sees. Times are from a clock that includes suspension."""

    def __init__(self, ledger: Ledger, own_key: bytes) -> None:
        self._ledger, self._own_key = ledger, own_key
        self._observed_at: float | None = None
        #: Since when each ephemeral host has been absent, by key.
        self._absent_since: dict[bytes, float] = {}
        #: By key, the seconds of an ephemeral host's absence in which this admin has reached some members, but too few.
        self._doubtful: dict[bytes, float] = {}
        #: The keys of the other members at the last observation, of the absent ones, and of those written off.
        self._known: set[bytes] = set()
        self._absent: set[bytes] = set()
        self._written_off: set[bytes] = set()
        #: The absent ephemeral hosts that this admin cannot judge, because it is not in contact.
        self.undecided: list[str] = []

    def observe(self, now: float, live: Collection[str], left: Collection[str]) -> list[CertifiedHost]:
        """Note which members are `live`, and which have `left`, by name. Return those that are due for removal."""
        elapsed = 0.0 if self._observed_at is None else now - self._observed_at
        if elapsed > MAX_GAP:
            self._absent_since, elapsed = {}, 0.0
        self._observed_at, others = now, self._others()
        absent = [host for host in others if host.name not in live]
        self._write_off(others, absent, left)
        ephemeral = [host for host in absent if host.absence and not self._ledger.is_admin(host.key)]
        is_in_contact, is_alone = self._is_in_contact(live), len(absent) == len(others)
        doubtful = 0.0 if is_in_contact or is_alone else elapsed
        self._doubtful = {host.key: self._doubtful.get(host.key, 0.0) + doubtful for host in ephemeral}
        self._absent_since = {host.key: self._absent_since.get(host.key, now) for host in ephemeral if is_in_contact}
        self.undecided = [] if is_in_contact else sorted(host.name for host in ephemeral)
        return self._due(now, live)

    def confirm(self, now: float, answered: Collection[str], seen: Collection[str]) -> list[CertifiedHost]:
        """Return the hosts to remove, given the members that have just `answered`, and those that they have `seen`."""
        if self._observed_at is None or now - self._observed_at > MAX_GAP:
            return []
        if not self._is_in_contact(answered):
            self._absent_since = {}
        for host in self._others():
            if host.name in answered or host.name in seen:
                self._absent_since.pop(host.key, None)
                self._doubtful.pop(host.key, None)
        return self._due(now, answered)

    def _others(self) -> list[CertifiedHost]:
        return [host for host in self._ledger.members.values() if host.key != self._own_key]

    def _write_off(self, others: list[CertifiedHost], absent: list[CertifiedHost], left: Collection[str]) -> None:
        self._written_off = {host.key for host in absent if host.name in left or host.key in self._written_off}
        successors = Counter(host.token for host in others if host.absence and host.key not in self._known)
        for host in absent:
            if successors[host.token] and host.key in self._absent and host.key not in self._written_off:
                successors[host.token] -= 1
                self._written_off.add(host.key)
        self._known, self._absent = {host.key for host in others}, {host.key for host in absent}

    def _is_in_contact(self, reached: Collection[str]) -> bool:
        def is_majority_of(others: list[CertifiedHost]) -> bool:
            return 2 * (1 + sum(host.name in reached for host in others)) > 1 + len(others)

        expected = [host for host in self._others() if host.key not in self._written_off or host.name in reached]
        permanent = [host for host in expected if not host.absence]
        return is_majority_of(expected) or (bool(permanent) and is_majority_of(permanent))

    def _due(self, now: float, reached: Collection[str]) -> list[CertifiedHost]:
        others = self._others()
        has_witness = any(host.name in reached for host in others)
        return [
            host
            for host in others
            if now - self._absent_since.get(host.key, now) >= host.absence > 0
            or (has_witness and self._doubtful.get(host.key, 0.0) >= host.absence + MINORITY_DELAY)
        ]
