"""Decides when the agent repeats a failed request to the API server. The times are those of client-go's reflector."""

import math

#: The upper limits of the first delay and of all delays, in seconds. Jitter shortens a delay by up to half.
FIRST_DELAY, MAX_DELAY = 1.6, 30.0
#: After this many seconds without a failure, the delays start again from the first.
RESET_AFTER = 120.0
#: The longest Retry-After that is honoured, in seconds.
MAX_RETRY_AFTER = 600


class RetryDelays:
    """The exponential back-off of one kind of request."""

    def __init__(self) -> None:
        self._limit, self._retried_at = 0.0, -math.inf

    def after_failure(self, now: float, jitter: float, retry_after: float = 0) -> float:
        """Return the seconds to wait, which are at least `retry_after`. `jitter` is a random number from 0 to 1."""
        is_first = now - self._retried_at > RESET_AFTER
        self._limit = FIRST_DELAY if is_first else min(2 * self._limit, MAX_DELAY)
        delay = max(self._limit / 2, retry_after) + jitter * self._limit / 2
        self._retried_at = now + delay
        return delay


def retry_after_seconds(value: object) -> int:
    """Parse a Retry-After header, or the `retryAfterSeconds` of a Status. Anything but a number of seconds gives 0."""
    try:
        return max(0, min(int(str(value)), MAX_RETRY_AFTER))
    except ValueError:
        return 0
