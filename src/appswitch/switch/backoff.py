"""Decides how long to wait before a process of the switch is restarted, and detects crash loops."""

import signal
from collections import deque

from appswitch.linux.process.processes import Exit

#: Seconds until a failed fork is retried.
FORK_RETRY = 1.0
#: This many crashes in a row are a crash loop. The delays between them add up to less than a client's timeout.
MAX_CRASHES = 8
#: Seconds of delay after the second crash in a row, and the limit up to which the delay doubles.
MIN_DELAY, MAX_DELAY = 0.2, 5.0
#: Seconds that a process must have been ready for its exit not to count as a crash.
STABLE_AFTER = 10.0
_THROTTLE_EXITS, _THROTTLE_WINDOW, _THROTTLE_DELAY = 10, 10.0, 1.0


class Throttle:
    """Delays a restart by a second if the process has exited ten times within ten seconds, for whatever reason."""

    def __init__(self) -> None:
        self._exits: deque[float] = deque(maxlen=_THROTTLE_EXITS)

    def on_exit(self, now: float) -> float:
        """Record an exit, and return the seconds to wait before the restart."""
        self._exits.append(now)
        is_frequent = len(self._exits) == _THROTTLE_EXITS and now - self._exits[0] < _THROTTLE_WINDOW
        return _THROTTLE_DELAY if is_frequent else 0.0


class RestartBackoff:
    """Exponential backoff for the two processes that restart each other: the keeper and the supervisor.

    A process has crashed if it exits before it is ready, or soon after. SIGKILL of a ready process comes from outside,
    so it is only throttled: an operator who keeps killing a healthy process must not stop the switch.
    """

    def __init__(self, ready_at: float | None = None) -> None:
        #: The time at which the current process became ready, or None until then.
        self.ready_at = ready_at
        self._crashes = 0
        self._last_exit = Exit(None)
        self._throttle = Throttle()

    def on_exit(self, status: Exit, now: float) -> float:
        """Record an exit, and return the seconds to wait before the restart."""
        was_killed = self.ready_at is not None and status.code == -signal.SIGKILL
        self._crashes = 0 if was_killed or self._is_stable(now) else self._crashes + 1
        self.ready_at, self._last_exit = None, status
        delay = MIN_DELAY * (1 << min(self._crashes - 2, MAX_CRASHES)) if self._crashes > 1 else 0.0
        return max(min(delay, MAX_DELAY), self._throttle.on_exit(now))

    def crash_loop(self, now: float) -> str | None:
        """Describe the crash loop, or return None if there is none."""
        if self._crashes < MAX_CRASHES or self._is_stable(now):
            return None
        return f"crashed {self._crashes} times in a row (the last one {self._last_exit})"

    def _is_stable(self, now: float) -> bool:
        return self.ready_at is not None and now - self.ready_at >= STABLE_AFTER
