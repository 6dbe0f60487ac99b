"""Lets a process of the switch repair what it has missed while it was out of descriptors."""

import logging
from collections.abc import Callable

from appswitch.linux.events.timers import Callback
from appswitch.linux.process import vitals
from appswitch.model.switch_health import MIN_FREE_DESCRIPTORS

#: Seconds between two checks whether descriptors are free again. Two in a row must succeed.
_CHECK_INTERVAL = 0.3


class ShortageRecovery:
    """Calls `recover` once a shortage is over. Until then, the process's answer to a ping reports the shortage."""

    def __init__(self, call_later: Callable[[float, Callback], object], log: logging.Logger, recover: Callback) -> None:
        self._call_later = call_later
        self._log = log
        self._recover = recover
        self._is_scheduled = False
        self._had_room = False

    def schedule(self) -> None:
        """Note that something has failed for lack of descriptors."""
        self._had_room = False
        if not self._is_scheduled:
            self._is_scheduled = True
            self._log.error("file descriptors have run out, so some work is delayed: raise the limit of open files")
            self._call_later(_CHECK_INTERVAL, self._check)

    def _check(self) -> None:
        has_room = vitals.can_open(MIN_FREE_DESCRIPTORS)
        if has_room and self._had_room:
            self._is_scheduled = False
            self._recover()
        else:
            self._had_room = has_room
            self._call_later(_CHECK_INTERVAL, self._check)
