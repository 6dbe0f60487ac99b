"""Who waits for room in a full accept queue: here the kernel gives no event (its own connects wait inside it)."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Final

from appswitch.model.service import Service
from appswitch.peer.handoff import Note
from appswitch.trap.events import Events

#: Seconds after which one that waits tries again by itself: the accept() may have been another worker's to serve.
RETRY = 0.2


class BacklogWaiters:
    """Callbacks that wait for room in listeners' queues, by the listener's cookie; the first to come is the first."""

    def __init__(self, events: Events) -> None:
        self._events = events
        self._waiting: Final[dict[int, dict[int, Callable[[], None]]]] = {}
        self._order = itertools.count()
        #: The instance and the note of each connection that waits, by our descriptor of the server's end.
        self.held: Final[dict[int, tuple[Service, Note]]] = {}

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def hold(self, row: Service, end: int, note: Note, callback: Callable[[], None]) -> None:
        """Like `when`, for a connection that exists already. `end` must stay open until the callback."""
        self.held[end] = row, note

        def release() -> None:
            del self.held[end]
            callback()

        self.when(row.cookie, release)

    def when(self, cookie: int, callback: Callable[[], None]) -> None:
        """Call back when there may be room: after an accept() here, at the latest in a moment."""
        key = next(self._order)
        self._waiting.setdefault(cookie, {})[key] = callback
        self._events.call_later(RETRY, lambda: self._try(cookie, key))

    def made(self, cookie: int) -> None:
        """One was taken from this listener's queue: it is the turn of the first that waits."""
        if cookie in self._waiting:
            self._events.call_at(0.0, lambda: self._try(cookie))

    def _try(self, cookie: int, key: int | None = None) -> None:
        waiting = self._waiting.get(cookie)
        if waiting is None:
            return
        callback = waiting.pop(next(iter(waiting)) if key is None else key, None)
        if not waiting:
            del self._waiting[cookie]
        if callback is not None:
            callback()
