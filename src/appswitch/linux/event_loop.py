"""The event loop of the relay, the gateway and the supervisor: level-triggered epoll(7), and timers."""

from __future__ import annotations

import select
import time
from collections.abc import Callable

from appswitch.linux.timers import Callback, Timers

Ready = Callable[[int], object]


class EventLoop(Timers):
    """Calls back who watches a descriptor when it is ready.

    A call may come although there is nothing to do (the descriptor's number passed to another in the same
    turn): who watches must not block.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__(clock)
        self._epoll = select.epoll()
        self._ready: dict[int, Ready] = {}

    def watch(self, fd: int, events: int, ready: Ready) -> None:
        """Call `ready` with the events whenever `fd` has some of `events`, an error or a hang-up."""
        self._epoll.register(fd, events)
        self._ready[fd] = ready

    def on_readable(self, fd: int, callback: Callback) -> Callback:
        """Call `callback` whenever `fd` is readable. Returns the function that ends the watch."""
        self.watch(fd, select.EPOLLIN, lambda _: callback())
        return lambda: self.forget(fd)

    def change(self, fd: int, events: int) -> None:
        """Watch for other events."""
        self._epoll.modify(fd, events)

    def forget(self, fd: int) -> None:
        """Stop watching; must come before the close, for others may hold copies of the open file."""
        if self._ready.pop(fd, None) is not None:
            self._epoll.unregister(fd)

    def turn(self, timeout: float | None = None) -> int:
        """Wait for events or a timer, at most `timeout` seconds, and make the calls. Returns the number of events."""
        if self._timers and (left := self.next_timeout()) is not None and (timeout is None or left < timeout):
            timeout = left
        found = self._epoll.poll(timeout, 256)
        for fd, events in found:
            ready = self._ready.get(fd)
            if ready is not None:
                self.call(ready, events)
        if self._timers:
            self.run_timers(self.now())
        return len(found)

    def _fire(self, callback: Callback) -> None:
        self.call(callback)

    def call(self, function: Callable[..., object], *args: int) -> None:
        """How each call is made. Here an error ends the turn."""
        function(*args)

    def close(self) -> None:
        """Give the epoll descriptor back."""
        self._epoll.close()
