"""Decides when an admin host removes an *ephemeral* host: one whose certificate states how long it may be absent.

From one side, a dead fleet looks like a broken network. So absence counts only while this admin is awake and *in
contact*, and starts from zero after each interruption. It is in contact if it reaches more than half of the members,
not counting those that announced their shutdown; or more than half of the permanent members, and not only itself.
"""

from __future__ import annotations

from collections.abc import Collection

from appswitch.trust.certificates import CertifiedHost
from appswitch.trust.ledger import Ledger

#: With more seconds than this between two observations, this host was asleep or stalled.
MAX_GAP = 5.0
#: After this many seconds in which an admin has reached only a minority, it concludes that the others are gone.
MINORITY_DELAY = 24 * 3600.0


class AbsenceJudge:
    """Tracks the absences that the admin host `own_key` sees. Times are from a clock that includes suspension."""

    def __init__(self, ledger: Ledger, own_key: bytes) -> None:
        self._ledger, self._own_key = ledger, own_key
        self._observed_at: float | None = None
        #: Since when each ephemeral host has been absent, by key.
        self._absent_since: dict[bytes, float] = {}
        #: Since when this admin has reached some members, but too few.
        self._minority_since: float | None = None
        #: The keys of the members that announced their shutdown, and were not seen since.
        self._shut_down: set[bytes] = set()
        #: The absent ephemeral hosts that this admin cannot judge, because it is not in contact.
        self.undecided: list[str] = []

    def observe(self, now: float, live: Collection[str], left: Collection[str]) -> list[CertifiedHost]:
        """Note which members are `live`, and which have `left`, by name. Return those that are due for removal."""
        others = self._others()
        if self._observed_at is None or now - self._observed_at > MAX_GAP:
            self._absent_since, self._minority_since = {}, None
        self._observed_at = now
        absent = [host for host in others if host.name not in live]
        self._shut_down = {host.key for host in absent if host.name in left or host.key in self._shut_down}
        if len(absent) == len(others) or self._has_majority(live):
            self._minority_since = None
        elif self._minority_since is None:
            self._minority_since = now
        ephemeral = [host for host in absent if host.absence and not self._ledger.is_admin(host.key)]
        if not self._is_in_contact(now, live):
            self._absent_since, self.undecided = {}, sorted(host.name for host in ephemeral)
            return []
        self._absent_since = {host.key: self._absent_since.get(host.key, now) for host in ephemeral}
        self.undecided = []
        return [host for host in ephemeral if now - self._absent_since[host.key] >= host.absence]

    def confirm(self, now: float, answered: Collection[str], seen: Collection[str]) -> list[CertifiedHost]:
        """Return the hosts to remove, given the members that have just `answered`, and those that they have `seen`."""
        if self._observed_at is None or now - self._observed_at > MAX_GAP or not self._is_in_contact(now, answered):
            self._absent_since = {}
        for host in self._others():
            if host.name in answered or host.name in seen:
                self._absent_since.pop(host.key, None)
        return [host for host in self._others() if now - self._absent_since.get(host.key, now) >= host.absence > 0]

    def _others(self) -> list[CertifiedHost]:
        return [host for host in self._ledger.members.values() if host.key != self._own_key]

    def _is_in_contact(self, now: float, reached: Collection[str]) -> bool:
        is_overdue = self._minority_since is not None and now - self._minority_since >= MINORITY_DELAY
        return self._has_majority(reached) or (is_overdue and any(host.name in reached for host in self._others()))

    def _has_majority(self, reached: Collection[str]) -> bool:
        def is_majority_of(others: list[CertifiedHost]) -> bool:
            return 2 * (1 + sum(host.name in reached for host in others)) > 1 + len(others)

        expected = [host for host in self._others() if host.key not in self._shut_down or host.name in reached]
        permanent = [host for host in expected if not host.absence]
        return is_majority_of(expected) or (bool(permanent) and is_majority_of(permanent))
