"""Queues the connects that wait for space in a full accept queue. The kernel has no event for that."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Final

from appswitch.model.service import Service
from appswitch.peer.handoff import Note
from appswitch.trap.events import Events

#: Seconds after which a waiter retries by itself, because another worker may have served the accept().
RETRY_INTERVAL = 0.2


class BacklogWaiters:
    """Callbacks that wait for space in a listener's queue, by the listener's SO_COOKIE, in FIFO order."""

    def __init__(self, events: Events) -> None:
        self._events = events
        #: For each listener: the callback and the timer of each waiter, by its position.
        self._waiting: Final[dict[int, dict[int, tuple[Callable[[], None], int]]]] = {}
        self._order = itertools.count()
        #: The position of the waiter whose callback is running, by its listener, until it waits again.
        self._retrying: dict[int, int] = {}
        #: Each waiting connection's listener row and virtual addresses, by our descriptor of the server's socket.
        self.held: Final[dict[int, tuple[Service, Note]]] = {}

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def hold(self, row: Service, server_fd: int, note: Note, callback: Callable[[], None]) -> None:
        """Like `wait`, for an existing connection. Its server socket `server_fd` must stay open until the callback."""
        self.held[server_fd] = row, note

        def release() -> None:
            del self.held[server_fd]
            callback()

        self.wait(row.cookie, release)

    def wait(self, cookie: int, callback: Callable[[], None]) -> None:
        """Call `callback` when there may be space: after an accept() in this worker, or after RETRY_INTERVAL.

        A callback that waits again keeps its position. Otherwise it could starve in a long line.
        """
        key = self._retrying.pop(cookie, next(self._order))
        timer = self._events.call_later(RETRY_INTERVAL, lambda: self._run_waiter(cookie, key))
        self._waiting.setdefault(cookie, {})[key] = callback, timer

    def wake_one(self, cookie: int) -> None:
        """Wake the first waiter, because a connection was taken from this listener's queue."""
        if cookie in self._waiting:
            self._events.call_at(0.0, lambda: self._run_waiter(cookie))

    def _run_waiter(self, cookie: int, key: int | None = None) -> None:
        """Run the waiter at the position `key`, or else the oldest."""
        if (waiting := self._waiting.get(cookie)) is None:
            return
        key = self._retrying[cookie] = next(iter(waiting)) if key is None else key
        callback, timer = waiting[key]
        self._events.cancel(timer)
        try:
            callback()
        finally:
            if self._retrying.pop(cookie, None) is not None:
                del waiting[key]
                if not waiting:
                    del self._waiting[cookie]
