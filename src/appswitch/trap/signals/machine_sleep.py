"""Lets the machine suspend although programs wait in trapped calls.

The kernel must freeze every thread first, and cannot freeze one whose call a worker has received. So before a sleep,
the worker stops receiving, and makes each parked thread repeat its call. The new calls wait in the kernel, where they
can be frozen, until the machine wakes.
"""

from collections.abc import Callable

from appswitch.linux.events.timers import Callback, Timer
from appswitch.linux.host.sleep_delay import SleepDelay
from appswitch.trap.events import NOBODY, Events

#: Seconds of running time after which the worker goes on, although logind has not reported the end of the sleep.
_MAX_PAUSE = 60.0
#: Seconds between two attempts to reach logind.
_RETRY_AFTER = 10.0


class MachineSleep:
    """`set_receiving` starts and stops the receiving of calls, and `restart_parked` releases the parked ones."""

    def __init__(self, events: Events, set_receiving: Callable[[bool], None], restart_parked: Callback) -> None:
        self._events, self._set_receiving, self._restart_parked = events, set_receiving, restart_parked
        self._delay = SleepDelay(events.on_readable, self._prepare, self._go_on)
        self._limit = Timer(events, self._go_on)
        self._next_attempt = 0.0

    def watch(self) -> None:
        """Begin to watch for sleeps. Call this whenever calls are parked, because only those need it."""
        if (now := self._events.now()) >= self._next_attempt:
            self._next_attempt = now + _RETRY_AFTER
            self._events.owned_by(NOBODY, self._delay.connect)()

    def _prepare(self) -> None:
        self._set_receiving(False)
        self._limit.start(_MAX_PAUSE)
        self._events.call_later(0, self._allow)  # after the calls that the loop has already noticed

    def _allow(self) -> None:
        if self._limit.pending:
            try:
                self._restart_parked()
            finally:
                self._delay.allow()

    def _go_on(self) -> None:
        self._limit.cancel()
        self._set_receiving(True)
