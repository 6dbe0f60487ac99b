"""Detects from samples of a listener's accept queue whether its server is slow or has stalled."""

import math
from typing import NamedTuple

from appswitch.model.states import SLOW, STALLED, UP

#: Seconds between samples while connections wait.
SAMPLE_INTERVAL = 0.5
#: Seconds without an accept until a server is STALLED, and seconds for which SLOW persists.
STALLED_AFTER, SLOW_FOR = 3.0, 30.0
REASONS = {
    SLOW: f"connections wait in its queue for over {SAMPLE_INTERVAL:g} s",
    STALLED: f"connections wait, and it has accepted none for {STALLED_AFTER:g} s",
}


class AcceptQueue(NamedTuple):
    """The queue at the last sample. `accepts` is the total accepted, and `moved_at` the last time it advanced."""

    state: str = UP
    length: int = 0
    accepts: int = 0
    moved_at: float = -math.inf
    slow_until: float = -math.inf

    def after(self, length: int, accepts: int, now: float) -> AcceptQueue:
        """Return the state after a new sample."""
        # Accepts are not counted if the listener was passed to another worker's program, so a shorter queue counts too.
        taken = max(accepts - self.accepts, self.length - length)
        moved_at = now if taken or not self.length else self.moved_at
        is_slow = 0 < taken < self.length  # it accepts, but some of the last sample's connections still wait
        slow_until = now + SLOW_FOR if is_slow else self.slow_until
        state = STALLED if now - moved_at >= STALLED_AFTER else SLOW if now < slow_until else UP
        return AcceptQueue(state, length, accepts, moved_at, slow_until)

    @property
    def settled(self) -> bool:
        """Whether the state cannot change through the passage of time alone."""
        return self.state == STALLED or (self.state == UP and not self.length)
