"""The time since boot. All processes share it, nobody sets it, and it goes on while the machine sleeps."""

from __future__ import annotations

import time
from functools import partial

#: In nanoseconds.
now = partial(time.clock_gettime_ns, time.CLOCK_BOOTTIME)


def boot() -> float:
    """When the machine booted, by the wall clock as it is set now."""
    # A pause between the two readings makes the result too early.
    return round(max(time.time() - now() / 1e9 for _ in range(3)), 3)
