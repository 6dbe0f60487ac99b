"""Whether a listener is slow or stalled, from samples of its queue."""

from __future__ import annotations

import math
from typing import NamedTuple

from appswitch.model.states import SLOW, STALLED, UP

#: Seconds between two samples while connections wait; without an accept until it is stalled; that it stays slow.
SAMPLE_EVERY, STALLED_AFTER, SLOW_FOR = 0.5, 3.0, 30.0
REASONS = {
    SLOW: f"connections wait in its queue for over {SAMPLE_EVERY:g} s",
    STALLED: f"connections wait, and it has accepted none for {STALLED_AFTER:g} s",
}


class AcceptQueue(NamedTuple):
    """As of the last sample. `accepts`: how many it had accepted; `moved`: when it was last seen to move."""

    state: str = UP
    length: int = 0
    accepts: int = 0
    moved: float = -math.inf
    slow_until: float = -math.inf

    def after(self, length: int, accepts: int, now: float) -> AcceptQueue:
        # A listener that was passed to another worker's program is accepted from without our count.
        taken = max(accepts - self.accepts, self.length - length)
        moved = now if taken or not self.length else self.moved
        slow_until = now + SLOW_FOR if 0 < taken < self.length else self.slow_until
        state = STALLED if now - moved >= STALLED_AFTER else SLOW if now < slow_until else UP
        return AcceptQueue(state, length, accepts, moved, slow_until)

    @property
    def settled(self) -> bool:
        """Time alone does not change its state."""
        return self.state == STALLED or (self.state == UP and not self.length)
