"""The event loop of the relay, the gateway and the supervisor: level-triggered epoll(7), and timers."""

import select
import time
from collections.abc import Callable

from appswitch.linux.events.timers import Callback, Timers

EventCallback = Callable[[int], object]


class EventLoop(Timers):
    """Calls a callback when its descriptor is ready.

    Callbacks must not block, because a call can be spurious if a descriptor's number is reused within one turn.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__(clock)
        self._epoll = select.epoll()
        #: Waits for events. A replacement may handle some itself, and return the others.
        self.poll: Callable[[float | None, int], list[tuple[int, int]]] = self._epoll.poll
        self._callbacks: dict[int, EventCallback] = {}

    def fileno(self) -> int:
        """Return a descriptor that is readable while any watched one is ready, so that another loop can run this."""
        return self._epoll.fileno()

    def watch(self, fd: int, events: int, callback: EventCallback) -> None:
        """Call `callback` with the events whenever `fd` has any of `events`, an error or a hang-up."""
        self._epoll.register(fd, events)
        self._callbacks[fd] = callback

    def on_readable(self, fd: int, callback: Callback) -> Callback:
        """Call `callback` whenever `fd` is readable. Returns the function that ends the watch."""
        self.watch(fd, select.EPOLLIN, lambda _: callback())
        return lambda: self.forget(fd)

    def change(self, fd: int, events: int) -> None:
        self._epoll.modify(fd, events)

    def forget(self, fd: int) -> None:
        """Stop watching `fd`. Call this before closing it, because other descriptors may keep the file registered."""
        if self._callbacks.pop(fd, None) is not None:
            self._epoll.unregister(fd)

    def turn(self, timeout: float | None = None) -> int:
        """Wait up to `timeout` seconds for events or a timer, and run the callbacks. Return the number of events."""
        next_timer = self.next_timeout() if self._timers else None
        if next_timer is not None and (timeout is None or next_timer < timeout):
            timeout = next_timer
        ready_fds = self.poll(timeout, 256)
        for fd, events in ready_fds:
            if (callback := self._callbacks.get(fd)) is not None:
                self.call(callback, events)
        if self._timers:
            self.run_timers(self.now())
        return len(ready_fds)

    def _fire(self, callback: Callback) -> None:
        self.call(callback)

    def call(self, function: Callable[..., object], *args: int) -> None:
        """Run one callback. Here an exception ends the turn; a subclass can handle it instead."""
        function(*args)

    def close(self) -> None:
        self._epoll.close()
