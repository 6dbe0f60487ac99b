"""Lets a process of the switch repair what it has missed while it was out of descriptors."""

from __future__ import annotations

import logging

from appswitch.linux.events.timers import Callback, Timer, Timers
from appswitch.linux.process import vitals
from appswitch.model.switch_health import MIN_FREE_DESCRIPTORS

#: Seconds between two checks whether descriptors are free again.
_CHECK_INTERVAL = 0.5


class ShortageRecovery:
    """Calls `recover` once a shortage is over. Until then, the process's answer to a ping reports the shortage."""

    def __init__(self, timers: Timers, log: logging.Logger, recover: Callback) -> None:
        self._log = log
        self._recover = recover
        self._timer = Timer(timers, self._check)

    def schedule(self) -> None:
        """Note that something has failed for lack of descriptors."""
        if not self._timer.pending:
            self._log.error("file descriptors have run out, so some work is delayed: raise the limit of open files")
            self._timer.start(_CHECK_INTERVAL)

    def _check(self) -> None:
        if vitals.can_open(MIN_FREE_DESCRIPTORS):
            self._recover()
        else:
            self._timer.start(_CHECK_INTERVAL)
