"""The supervisor's event loop."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterable

from appswitch.linux.events.event_loop import EventLoop

log = logging.getLogger("appswitch.supervisor")


class SupervisorLoop(EventLoop):
    """An event loop that logs a callback's exception and continues, and that closes descriptors between iterations."""

    def __init__(self) -> None:
        super().__init__()
        self._closing: list[int] = []

    def close_later(self, fds: Iterable[int]) -> None:
        """Close descriptors at the end of this iteration. A number reused within it would get the old file's events."""
        for fd in fds:
            self.forget(fd)
            self._closing.append(fd)

    def turn(self, timeout: float | None = None) -> int:
        calls = super().turn(timeout)
        for fd in self._closing:
            os.close(fd)
        self._closing.clear()
        return calls

    def call(self, function: Callable[..., object], *args: int) -> None:
        try:
            function(*args)
        except Exception:
            log.exception("error in the supervisor; continuing")
