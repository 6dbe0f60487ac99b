"""Limits how long a worker may block on one user's tracers or notices, because its other programs wait meanwhile."""

#: Seconds that any wait may take without using credit. A tracer needs a fraction of that.
MIN_WAIT = 0.002
#: The maximum credit in seconds for longer waits.
MAX_CREDIT = 0.25
#: The seconds of credit earned per second: by the switch's own user, and by any other.
OWNER_SHARE, GUEST_SHARE = 0.5, 0.05


class WaitBudget:
    """A token bucket of waiting time. Times are seconds of a monotonic clock."""

    def __init__(self, *, is_owner: bool) -> None:
        self._share = OWNER_SHARE if is_owner else GUEST_SHARE
        self._credit, self._updated_at = MAX_CREDIT, 0.0

    def timeout(self, now: float) -> float:
        """Return the timeout for a wait that starts now."""
        self._credit = min(MAX_CREDIT, self._credit + (now - self._updated_at) * self._share)
        self._updated_at = now
        return MIN_WAIT + self._credit

    def charge(self, waited: float) -> None:
        self._credit = max(0.0, self._credit - max(0.0, waited - MIN_WAIT))
