"""Manages the calls that are blocked in accept(). As in the kernel, a blocked call keeps its listener open.

To *park* a trapped call is to leave it unanswered, so that its thread stays blocked.
"""

import errno
import math
import os
from collections.abc import Callable, Iterable
from typing import Final

from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.answering.waiting_calls import PendingCalls, WaitingCall
from appswitch.trap.events import Events
from appswitch.trap.listeners import listener_options
from appswitch.trap.program import TrappedProgram
from appswitch.trap.sockets import Listener


class BlockedAccepts:
    """A worker's blocked accept() calls. `on_readable` gets their listener when it has a client or is shut down."""

    def __init__(
        self,
        events: Events,
        pending: PendingCalls,
        listeners: Callable[[], Iterable[Listener]],
        on_readable: Callable[[Listener], object],
    ) -> None:
        self._events = events
        self._pending = pending
        self._listeners = listeners
        self._on_readable = on_readable
        #: A pidfd for each process that has blocked in accept(), by pid.
        self._process_fds: Final[dict[int, int]] = {}
        #: The listeners by event handle. The worker's C extension (native/core/) handles these events itself.
        self.by_handle: Final[dict[int, Listener]] = {}

    def watch(self, listener: Listener) -> None:
        """Reserve an event handle and a descriptor number for a new listener."""
        listener.handle, listener.number = self._events.new_watch(lambda _: self._on_event(listener))
        self.by_handle[listener.handle] = listener

    def unwatch(self, listener: Listener) -> None:
        self.by_handle.pop(listener.handle, None)
        self._events.end_watch(listener.handle, listener.number)

    def _on_event(self, listener: Listener) -> None:
        listener.armed = False
        self._on_readable(listener)

    def fail_all(self, listener: Listener) -> None:
        """Fail all calls on a closed listener with EINVAL, as the kernel does."""
        while (waiter := self.next_waiter(listener)) is not None:
            waiter.answer(errno.EINVAL)

    def forget_program(self, program: TrappedProgram) -> None:
        """Cancel the calls of a program that has exited. They may have been waiting on other programs' listeners."""
        for listener in self._listeners():
            for tid in [tid for tid, waiter in listener.waiting.items() if waiter.program is program]:
                listener.waiting.pop(tid).cancel()
            self.release(listener)

    def wait(self, listener: Listener, program: TrappedProgram, call: Call, fd: int, deadline: float) -> None:
        """Park an accept() until a connection arrives. `fd` is a copy of the listener."""
        waiter = listener.waiting[call.tid] = self._pending.park(program, call)
        if deadline < math.inf:
            if listener.accepts:  # the call that the previous worker parked may have been answered
                self._pending.inherited_deadlines.pop((call.tid, listener.cookie), None)
            self._pending.time_out(waiter, listener.cookie, deadline, errno.EAGAIN)
            waiter.at_end(lambda: self._remove_waiter(listener, waiter))
        self.arm(listener, fd)
        self._watch_exit(program, call.tid)

    def _remove_waiter(self, listener: Listener, waiter: WaitingCall) -> None:
        if listener.waiting.get(waiter.call.tid) is waiter:
            del listener.waiting[waiter.call.tid]
            self.release(listener)

    def arm(self, listener: Listener, fd: int) -> None:
        """Request one event for the next connection, and keep the listener open until `release`."""
        number = listener.number
        if not listener.is_kept_open:
            os.dup2(fd, number, inheritable=False)
            listener.is_kept_open = True
        if not listener.armed:
            self._events.arm(listener.handle, number)
            listener.armed = True

    def release(self, listener: Listener) -> None:
        """Close our copy of a listener unless calls wait on it, so that the program's close() really closes it."""
        if listener.is_kept_open and not listener.waiting:
            listener.is_kept_open = False
            self._events.vacate(listener.number)

    def has_waiters(self, listener: Listener) -> bool:
        """Return whether a call still waits on this listener, and drop the cancelled ones before it."""
        while listener.waiting:
            waiter = next(iter(listener.waiting.values()))
            if waiter.is_pending():
                return True
            listener.waiting.pop(waiter.call.tid, None)
        self.release(listener)
        return False

    def next_waiter(self, listener: Listener) -> WaitingCall | None:
        """Remove and return the oldest call that still waits on this listener. The caller must answer it."""
        if not self.has_waiters(listener):
            return None
        listener_options.notice_untrapped(listener, listener.number)
        waiter = listener.waiting.pop(next(iter(listener.waiting)))
        self.release(listener)
        return waiter

    def forget_waiter(self, listener: Listener, tid: int) -> None:
        """Cancel a thread's parked call, because the thread has made a new one."""
        if (waiter := listener.waiting.pop(tid, None)) is not None:
            waiter.cancel()

    def forget_cancelled(self) -> None:
        """Drop cancelled calls, so that they do not keep their listeners open."""
        for listener in self._listeners():
            if listener.is_kept_open:
                self.has_waiters(listener)

    def _watch_exit(self, program: TrappedProgram, tid: int) -> None:
        """Watch for the caller's exit, so that a process that dies in accept() does not keep its listener open."""
        pid = program.group(tid)
        if pid in self._process_fds:
            return
        try:
            self._process_fds[pid] = process_fd = os.pidfd_open(pid)
        except OSError:
            return  # it has just exited
        handle = self._events.watch(process_fd, lambda _: self._on_exit(pid, handle))

    def _on_exit(self, pid: int, handle: int) -> None:
        self._events.forget(handle)
        os.close(self._process_fds.pop(pid))
        self.forget_cancelled()
