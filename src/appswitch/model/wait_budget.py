"""How long a worker may wait for the tracers of one user. All its other programs wait meanwhile."""

from __future__ import annotations

#: Seconds that any wait may take, free of charge. A tracer needs a fraction of that.
MIN_WAIT = 0.002
#: Seconds that can be saved up for longer waits.
MAX_CREDIT = 0.25
#: The share of time that is added to that credit: for the switch's own user, and for any other.
OWNER_SHARE, GUEST_SHARE = 0.5, 0.05


class WaitBudget:
    """A token bucket. Times are seconds of a monotonic clock."""

    def __init__(self, *, is_owner: bool) -> None:
        self._share = OWNER_SHARE if is_owner else GUEST_SHARE
        self._credit, self._updated = MAX_CREDIT, 0.0

    def timeout(self, now: float) -> float:
        """The limit for a wait that begins now."""
        self._credit = min(MAX_CREDIT, self._credit + (now - self._updated) * self._share)
        self._updated = now
        return MIN_WAIT + self._credit

    def charge(self, waited: float) -> None:
        self._credit = max(0.0, self._credit - max(0.0, waited - MIN_WAIT))
