"""The boot-time clock. All processes share it, it cannot be set, and it keeps running during a suspend."""

import time
from functools import partial

#: Returns the nanoseconds since boot.
now = partial(time.clock_gettime_ns, time.CLOCK_BOOTTIME)


def boot() -> float:
    """Return the Unix time of the boot, according to the current setting of the wall clock."""
    # A delay between the two readings makes the result too early, so take the latest of three.
    return round(max(time.time() - now() / 1e9 for _ in range(3)), 3)
