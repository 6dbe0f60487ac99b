"""The supervisor's event loop."""

import logging
import os
from collections.abc import Callable, Iterable

from appswitch.linux.events import nonblocking
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.process import vitals

log = logging.getLogger("appswitch.supervisor")


class SupervisorLoop(EventLoop):
    """An event loop that logs a callback's exception and continues, and that closes descriptors between iterations."""

    def __init__(self) -> None:
        super().__init__()
        self._closing: list[int] = []
        #: Called when a callback has failed for lack of descriptors.
        self.on_shortage: Callable[[], None] = lambda: None

    def close_later(self, fds: Iterable[int]) -> None:
        """Close descriptors at the end of this iteration. A number reused within it would get the old file's events."""
        for fd in fds:
            self.forget(fd)
            self._closing.append(fd)

    def turn(self, timeout: float | None = None) -> int:
        calls = super().turn(timeout)
        if self._closing:
            with nonblocking.interrupted():
                for fd in self._closing:
                    os.close(fd)
            self._closing.clear()
        return calls

    def call(self, function: Callable[..., object], *args: int) -> None:
        try:
            function(*args)
        except Exception as error:
            log.exception("error in the supervisor; continuing")
            if vitals.is_shortage(error):
                self.on_shortage()
