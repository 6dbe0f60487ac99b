"""Manages the calls that are blocked in accept(). As in the kernel, a blocked call keeps its listener open."""

from __future__ import annotations

import errno
import math
import os
from collections.abc import Callable, Iterable
from typing import Final

from appswitch.linux.seccomp import Call
from appswitch.trap.events import Events
from appswitch.trap.program import Program
from appswitch.trap.sockets import Listener
from appswitch.trap.waiting_calls import Pending, WaitingCall


class Accepting:
    """The blocked accept() calls of one worker.

    `listeners` returns all known listeners. `on_readable` is called when a listener with blocked calls has a new
    connection, or was shut down.
    """

    def __init__(
        self,
        events: Events,
        pending: Pending,
        listeners: Callable[[], Iterable[Listener]],
        arrived: Callable[[Listener], object],
    ) -> None:
        self._events = events
        self._pending = pending
        self._listeners = listeners
        self._resume = arrived
        #: A pidfd for each process that has blocked in accept(), by pid.
        self._lives: Final[dict[int, int]] = {}
        #: The listeners by event handle. The compiled core handles these events itself.
        self.by_handle: Final[dict[int, Listener]] = {}

    def watch(self, listener: Listener) -> None:
        """Reserve an event handle and a descriptor number for a new listener."""
        listener.handle, listener.number = self._events.new_watch(lambda _: self._arrived(listener))
        self.by_handle[listener.handle] = listener

    def unwatch(self, listener: Listener) -> None:
        self.by_handle.pop(listener.handle, None)
        self._events.end_watch(listener.handle, listener.number)

    def _arrived(self, listener: Listener) -> None:
        listener.armed = False
        self._resume(listener)

    def end_all(self, listener: Listener) -> None:
        """Fail all calls on a closed listener with EINVAL, as the kernel does."""
        while (waiter := self.next_waiter(listener)) is not None:
            waiter.answer(errno.EINVAL)

    def forget_program(self, program: Program) -> None:
        """Cancel the calls of a program that has exited. They may have been waiting on other programs' listeners."""
        for listener in self._listeners():
            for tid in [tid for tid, waiter in listener.waiting.items() if waiter.program is program]:
                listener.waiting.pop(tid).cancel()
            self.let_go(listener)

    def wait(self, listener: Listener, program: Program, call: Call, fd: int, deadline: float) -> None:
        """Park an accept() until a connection arrives. `fd` is a copy of the listener."""
        waiter = listener.waiting[call.tid] = self._pending.park(program, call)
        if deadline < math.inf:
            waiter.until(deadline, errno.EAGAIN)
            waiter.at_end(lambda: self._leave(listener, waiter))
        self.arm(listener, fd)
        self._watch_life(program, call.tid)

    def _leave(self, listener: Listener, waiter: WaitingCall) -> None:
        if listener.waiting.get(waiter.call.tid) is waiter:
            del listener.waiting[waiter.call.tid]
            self.let_go(listener)

    def arm(self, listener: Listener, fd: int) -> None:
        """Request one event for the next connection, and hold the listener open until `release`."""
        number = listener.number
        if not listener.held:
            os.dup2(fd, number, inheritable=False)
            listener.held = True
        if listener.armed:
            return
        self._events.arm(listener.handle, number)
        listener.armed = True

    def let_go(self, listener: Listener) -> None:
        """Close our copy of a listener unless calls wait on it, so that the program's close() really closes it."""
        if listener.held and not listener.waiting:
            listener.held = False
            self._events.vacate(listener.number)

    def still_waited_for(self, listener: Listener) -> bool:
        """Return whether a call still waits on this listener, and drop the cancelled ones before it."""
        while listener.waiting:
            waiter = next(iter(listener.waiting.values()))
            if waiter.is_made():
                return True
            listener.waiting.pop(waiter.call.tid, None)
        self.let_go(listener)
        return False

    def next_waiter(self, listener: Listener) -> WaitingCall | None:
        """Remove and return the oldest call that still waits on this listener. The caller must answer it."""
        if not self.still_waited_for(listener):
            return None
        waiter = listener.waiting.pop(next(iter(listener.waiting)))
        self.let_go(listener)
        return waiter

    def forget_waiter(self, listener: Listener, tid: int) -> None:
        """Cancel a thread's parked call, because the thread has made a new one."""
        waiter = listener.waiting.pop(tid, None)
        if waiter is not None:
            waiter.cancel()

    def forget_cancelled(self) -> None:
        """Drop cancelled calls, so that they do not hold their listeners open."""
        for listener in self._listeners():
            if listener.held:
                self.still_waited_for(listener)

    def _watch_life(self, program: Program, tid: int) -> None:
        """Watch for the caller's exit, so that a process that dies in accept() does not keep its listener open."""
        group = program.group(tid)
        if group in self._lives:
            return
        try:
            self._lives[group] = life = os.pidfd_open(group)
        except OSError:
            return  # it has just exited
        handle = self._events.watch(life, lambda _: self._ended(group, handle))

    def _ended(self, group: int, handle: int) -> None:
        self._events.forget(handle)
        os.close(self._lives.pop(group))
        self.forget_cancelled()
