"""The worker's event loop: descriptor callbacks and timers. An idle worker never wakes up.

All work has an *owner*, the program that the watchdog blames if it stalls. A callback inherits the owner of the work
that has registered it. One that serves several programs must therefore name its owners with `owned_by`.
"""

import _socket
import fcntl
import itertools
import logging
import os
import resource
import select
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from appswitch.linux.events.timers import Callback, Timers
from appswitch.linux.process import epoll, vitals
from appswitch.table.telemetry.counters import INTERNAL_ERRORS, Counters
from appswitch.trap.answering import answers

log = logging.getLogger("appswitch.worker")

#: Seconds after which a busy worker that has not completed a loop iteration counts as stuck (see `Watchdog`).
WATCHDOG_TIMEOUT = 1.0
_WATCHDOG_RESET_INTERVAL = WATCHDOG_TIMEOUT / 2
#: Smaller handles are the descriptors of seccomp listeners. Python's epoll returns a handle as a signed 32-bit number.
#: At the end of the range, handles start again, and skip those in use.
_HANDLES = range(1 << 24, 1 << 31)
#: The owner of work that belongs to no program.
NOBODY = 0
_TID = 0xFFFFFFFF


class Events(Timers):
    """An epoll with callbacks, and timers on the monotonic clock. A callback's exception is only logged."""

    def __init__(self, counters: Counters) -> None:
        super().__init__()
        self._counters = counters
        self._epoll = select.epoll()
        self._callbacks: Final[dict[int, Callable[[int], object]]] = {}
        endless = itertools.chain.from_iterable(itertools.repeat(_HANDLES))
        self._handles = itertools.filterfalse(self._callbacks.__contains__, endless)
        # This descriptor occupies the reserved number of a watch while no real file is placed there.
        self._placeholder = os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)
        #: The watchdog's timerfd. It expires if an iteration takes too long, and is reset while there is work.
        self.alarm = os.timerfd_create(time.CLOCK_MONOTONIC, flags=os.TFD_CLOEXEC | os.TFD_NONBLOCK)
        #: Called when work has been left undone for lack of descriptors.
        self.on_shortage: Callable[[], None] = lambda: None
        self._idle, self._watchdog_running = True, False
        #: Its first word is `owner << 32 | calling thread`. `PendingCalls` replaces it by the watchdog's file.
        self.current = memoryview(bytearray(8)).cast("Q")

    def owned_by[**P, T](self, program: int, function: Callable[P, T]) -> Callable[P, T]:
        """Return `function` as the work of the program with this number."""
        return partial(self._run_for, program, function)

    def inherit_owner[**P, T](self, function: Callable[P, T]) -> Callable[P, T]:
        """Return `function` as the work of the current owner."""
        owner = self.current[0] >> 32
        return function if owner == NOBODY else self.owned_by(owner, function)

    def _run_for[T](self, program: int, function: Callable[..., T], *args: object) -> T:
        previous = self.current[0]
        self.current[0] = program << 32 | previous & _TID
        try:
            return function(*args)
        finally:
            self.current[0] = previous

    def call_at(self, deadline: float, callback: Callback) -> int:
        return super().call_at(deadline, self.inherit_owner(callback))

    def add_listener(self, fd: int) -> None:
        """Watch a seccomp listener, or a descriptor that the C extension serves. Its handle is its own number."""
        self._epoll.register(fd, select.EPOLLIN)

    def remove_listener(self, fd: int) -> None:
        self._epoll.unregister(fd)

    def watch(self, fd: int, callback: Callable[[int], object], events: int = select.EPOLLIN) -> int:
        """Call `callback` with the events of a descriptor. Returns the handle that ends the watch."""
        handle = next(self._handles)
        self._callbacks[handle] = self.inherit_owner(callback)
        epoll.add(self._epoll.fileno(), fd, events, handle)
        return handle

    def change(self, fd: int, handle: int, events: int) -> None:
        """Replace the events that a watch or a listener waits for."""
        epoll.modify(self._epoll.fileno(), fd, events, handle)

    def on_readable(self, fd: int, callback: Callback) -> Callback:
        """Call `callback` whenever `fd` is readable. Returns the function that ends the watch."""
        handle = self.watch(fd, lambda _: callback())
        return lambda: self.unwatch(fd, handle)

    def unwatch(self, sock: _socket.socket | int, handle: int) -> None:
        if self._callbacks.pop(handle, None) is not None:
            self._epoll.unregister(sock)

    def forget(self, handle: int) -> None:
        """Drop the callback of a descriptor that is closed, or is about to be."""
        self._callbacks.pop(handle, None)

    def new_watch(self, callback: Callable[[int], object]) -> tuple[int, int]:
        """Create a one-shot watch for `arm`. Returns (handle, number); raises OSError if out of descriptors.

        The caller places the file to watch at that reserved descriptor number.
        """
        # The limit may have been lowered since the start, and a number above it would give EINVAL.
        limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        number = fcntl.fcntl(self._placeholder, fcntl.F_DUPFD_CLOEXEC, limit // 2)
        handle = next(self._handles)
        self._callbacks[handle] = self.inherit_owner(callback)
        return handle, number

    def vacate(self, number: int) -> None:
        """Close the file at a watch's reserved number, and keep the number reserved."""
        os.dup2(self._placeholder, number, inheritable=False)

    def end_watch(self, handle: int, number: int) -> None:
        """End a watch from `new_watch`. `number` is -1 if it was never created."""
        self.forget(handle)
        if number >= 0:
            os.close(number)

    def arm(self, handle: int, number: int) -> None:
        """Request one event for the file that is currently at `number`."""
        events = select.EPOLLIN | select.EPOLLONESHOT
        try:
            epoll.modify(self._epoll.fileno(), number, events, handle)
        except FileNotFoundError:
            epoll.add(self._epoll.fileno(), number, events, handle)

    def wait(self) -> list[tuple[int, int]]:
        """Wait for events, and run due timers and callbacks. Returns all events, also those without a callback."""
        ready = self._epoll.poll(self._serve_timers() if self._timers else None, 64)  # at most 64 events
        if self._idle and ready:
            self._on_activity()
        for handle, events in ready:
            if (callback := self._callbacks.get(handle)) is not None:
                self.guard(callback, events)
                self.send_answers()
        return ready

    def _serve_timers(self) -> float | None:
        """Run the due timers, and return the seconds until the next one."""
        self.run_timers(time.monotonic())
        return self.next_timeout()

    def _fire(self, callback: Callback) -> None:
        if self._idle and callback != self._reset_watchdog:
            self._on_activity()
        self.guard(callback)
        self.send_answers()

    def send_answers(self) -> None:
        """Send the queued answers. Call this after each event, when its handler has closed its descriptors."""
        while answers.queued:
            self.guard(answers.queued.popleft())

    def _on_activity(self) -> None:
        """Leave the idle state, and start the watchdog's timer."""
        self._idle = False
        if not self._watchdog_running:
            self._reset_watchdog()

    def _reset_watchdog(self) -> None:
        """Reset the watchdog's timer if there was work since the last reset, and otherwise stop it."""
        self._watchdog_running = not self._idle
        os.timerfd_settime(self.alarm, initial=WATCHDOG_TIMEOUT if self._watchdog_running else 0)
        if self._watchdog_running:
            self._idle = True
            super().call_at(self.now() + _WATCHDOG_RESET_INTERVAL, self._reset_watchdog)  # `_fire` must recognize it

    def guard(self, function: Callable[..., object], *args: object) -> None:
        """Call a function. An exception is logged and counted, and the loop continues."""
        try:
            function(*args)
        except Exception as error:
            self.report(error)

    def report(self, error: Exception) -> None:
        log.error("error in the trap worker; continuing", exc_info=error)
        if vitals.is_shortage(error):
            self.on_shortage()
        else:
            self._counters.add(INTERNAL_ERRORS)
