"""Records how one process of the switch has answered the supervisor's pings."""

import time
from collections.abc import Callable

from appswitch.control.channel import messages
from appswitch.model.switch_health import ProcessFacts


class Responses:
    """The record of one process. At most one ping is unanswered at a time, so that none pile up at a hung process."""

    def __init__(self) -> None:
        self._started_at = time.monotonic()
        self._asked_at: float | None = None
        self._last_pong: messages.HealthPong | None = None
        #: Called when the process answers or exits.
        self.on_change: Callable[[], None] = lambda: None

    def ping(self, send: Callable[[messages.HealthPing], object]) -> None:
        if self._asked_at is None:
            self._asked_at = time.monotonic()
            send(messages.HealthPing())

    def on_pong(self, pong: messages.HealthPong) -> None:
        self._asked_at = None
        self._last_pong = pong
        self.on_change()

    def reset(self) -> None:
        """Start afresh for the next process, after this one has exited."""
        self._started_at = time.monotonic()
        self._asked_at = None
        self._last_pong = None
        self.on_change()

    @property
    def silent_for(self) -> float:
        """The seconds for which a ping has been unanswered, or 0."""
        return 0.0 if self._asked_at is None else time.monotonic() - self._asked_at

    def facts(self, role: str, pid: int) -> ProcessFacts:
        pong = self._last_pong
        return ProcessFacts(
            role,
            pid,
            age=time.monotonic() - self._started_at,
            silent_for=self.silent_for,
            has_answered=pong is not None and self._asked_at is None,
            lacks_descriptors=pong is not None and pong.lacks_descriptors,
        )
