"""Restarts the system calls that were cut short by a signal that the program ignores.

The kernel normally discards such a signal when it is sent, but wakes a traced thread so that its tracer can see it. The
thread's call then fails with EINTR, or returns after a part of its transfer. This module makes the thread execute the
call, or the rest of it, again, and follows it with PTRACE_SYSCALL until the call ends.

That starts the call's timeout again. So a signal tracer lets an epoll_wait() with a timeout fail with EINTR instead, if
the process has a handler and must therefore expect that. An event loop then computes how much time is left.

For example, a thread writes 100,000 bytes to a blocking socket, and its process ignores SIGUSR1.

1. The kernel has taken 60,000 bytes, and waits for space. SIGUSR1 arrives, so write() is about to return 60,000.
   Without a tracer, it would have gone on waiting.
2. The thread stops for the signal. `on_signal` finds the call in its registers, and sees that the signal is ignored.
3. `_advance` notes 60,000 bytes as done, and leaves a `Transfer` of the remaining 40,000. `_repeat` sets the thread
   back to its system call instruction with those arguments, and discards the signal.
4. `on_syscall` sees that call begin, and later end with 40,000. It restores the registers of the program's own call,
   with the result 100,000.
"""

import errno
import math
import signal
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from appswitch.linux.events.timers import Timers
from appswitch.linux.process import procfs
from appswitch.linux.syscalls import ptrace, registers
from appswitch.linux.syscalls.registers import LeftCalls, Registers
from appswitch.linux.syscalls.seccomp import ERESTARTSYS
from appswitch.trap.tracer import blocking_calls
from appswitch.trap.tracer.blocking_calls import CallTimeout, Transfer
from appswitch.trap.tracer.interrupts import interrupt

_NO_TIMEOUT = CallTimeout(math.inf, 0)


@dataclass(slots=True)
class _Restart:
    """A program's call that is executed again."""

    call: Registers
    #: It counts from the first interruption, because the kernel does not report when the call began.
    timeout: CallTimeout = _NO_TIMEOUT
    #: The bytes that were transferred, and the calls for the rest. There are none until a transfer is cut short.
    done: int = 0
    parts: deque[Transfer] = field(default_factory=deque)
    #: Whether the thread has entered the call. Otherwise it is about to.
    entered: bool = False
    timer: int = 0

    @property
    def expired(self) -> bool:
        return time.monotonic() >= self.timeout.deadline


class Restarts:
    """The restarted calls of one program. Methods raise ProcessLookupError if the thread is killed.

    `ends_epoll_waits` chooses EINTR for event loops. `try_detach` is offered each thread that is about to repeat a call
    which need not be followed, and returns whether it has detached from it.
    """

    def __init__(
        self, timers: Timers, *, ends_epoll_waits: bool = False, try_detach: Callable[[int], bool] = lambda tid: False
    ) -> None:
        self._timers = timers
        self._ends_epoll_waits = ends_epoll_waits
        self._try_detach = try_detach
        self._by_thread: dict[int, _Restart] = {}
        self._left = LeftCalls(blocking_calls.INTERRUPTIBLE)

    def __contains__(self, tid: int) -> bool:
        return tid in self._by_thread

    @property
    def has_transfers(self) -> bool:
        """Whether a thread executes the rest of a transfer, whose total only this object knows."""
        return any(restart.done for restart in self._by_thread.values())

    def on_signal(self, tid: int, number: int, *, is_event: bool) -> bool:
        """Handle a stop for a signal or for PTRACE_EVENT_STOP. Returns False if the caller has to resume the thread."""
        if (restart := self._by_thread.get(tid)) is not None:
            if _is_ignored(tid, number, is_event):
                ptrace.request(ptrace.SYSCALL, tid)
                return True
            self.cancel(tid)
            self._left.settle(tid, restart.call, restart.done or -errno.EINTR)
            return False
        if (call := self._left.find(tid)) is None or (call.result <= 0 and call.result != -errno.EINTR):
            return False
        if not _is_ignored(tid, number, is_event) or (not is_event and self._may_fail(tid, call)):
            self._left.settle(tid, call, call.result)
            return False
        return self._begin(tid, _Restart(call))

    def is_in_transfer(self, tid: int) -> bool:
        """Return whether a thread executes the rest of a transfer."""
        return tid in self._by_thread and bool(self._by_thread[tid].done)

    def on_syscall(self, tid: int, afterwards: int = ptrace.CONT) -> None:
        """Handle the stop of a followed thread at the entry or exit of its call, and resume it.

        `afterwards` is the request that resumes it when the call has ended.
        """
        restart = self._by_thread[tid]
        if not restart.entered:
            restart.entered = True
            if restart.expired:  # this stop may have consumed the timer's interruption
                ptrace.request(ptrace.INTERRUPT, tid)
            ptrace.request(ptrace.SYSCALL, tid)
            return
        result = registers.result_of(tid)
        if _advance(tid, restart, result) and not restart.expired:
            self._repeat(tid, restart, is_followed=restart.timeout.deadline < math.inf)
            return
        self.cancel(tid)
        if restart.done or result == -errno.EINTR:
            restart.call.finish(restart.done or restart.timeout.result)
        ptrace.request(afterwards, tid)

    def interrupt(self, tid: int) -> bool:
        """End a followed call, as a signal would, at the stop for its exit. Returns False at the stop for its entry."""
        restart = self._by_thread[tid]
        if not restart.entered:
            ptrace.request(ptrace.INTERRUPT, tid)
            return False
        self.cancel(tid)
        if restart.done:
            restart.call.finish(restart.done + max(0, registers.result_of(tid)))
        return True

    def cancel(self, tid: int) -> None:
        """Stop following a thread, because its call has ended."""
        if (restart := self._by_thread.pop(tid, None)) is not None:
            self._timers.cancel(restart.timer)

    def forget(self, tid: int) -> None:
        """Drop all state of a thread that has exited or called exec."""
        self.cancel(tid)
        self._left.forget(tid)

    def _begin(self, tid: int, restart: _Restart) -> bool:
        """Restart a call. Returns False if it has not been cut short by a signal."""
        if not _advance(tid, restart, restart.call.result):
            return False
        try:
            timeout = blocking_calls.timeout_of(tid, restart.call.number, restart.call.arguments)
        except OSError:
            return False
        if timeout is None and not restart.done:  # some devices and file systems give EINTR for reasons of their own
            return False
        restart.timeout = timeout or _NO_TIMEOUT
        if restart.timeout.deadline < math.inf:
            restart.timer = self._timers.call_at(restart.timeout.deadline, partial(interrupt, tid))
        self._by_thread[tid] = restart
        self._repeat(tid, restart, is_followed=False)
        return True

    def _may_fail(self, tid: int, call: Registers) -> bool:
        """Return whether an ignored signal should end this call with EINTR."""
        if self._ends_epoll_waits and blocking_calls.is_timed_epoll_wait(call.number, call.arguments):
            with suppress(OSError):
                return bool(procfs.dispositions(tid).handled)
        return False

    def _repeat(self, tid: int, restart: _Restart, *, is_followed: bool) -> None:
        """Resume the thread at its system call instruction. The signal that has stopped it, if any, is discarded.

        It stays attached in a transfer, and if it `is_followed` for the sake of an earlier deadline.
        """
        call = restart.parts[0] if restart.done else restart.call
        restart.call.rewind(call.number, call.arguments)
        restart.entered = False
        if is_followed or restart.done or not self._try_detach(tid):
            ptrace.request(ptrace.SYSCALL, tid)


def _is_ignored(tid: int, number: int, is_event: bool) -> bool:
    """Return whether an untraced thread would not have been woken. An event is a group stop, or else has SIGTRAP."""
    return number == signal.SIGTRAP if is_event else bool(procfs.signal_masks(tid).ignored >> number - 1 & 1)


def _advance(tid: int, restart: _Restart, result: int) -> bool:
    """Record the result of one execution, and return whether the program's call would still be waiting."""
    if result <= 0:
        return result == -errno.EINTR or (restart.done > 0 and result == -ERESTARTSYS)
    parts = restart.parts
    if not restart.done:
        with suppress(OSError):
            parts.extend(blocking_calls.parts_of(tid, restart.call))
        if not parts:
            return False
    restart.done += result
    while parts and result >= parts[0].size:
        result -= parts.popleft().size
    if not parts:
        return False
    parts[0] = parts[0].after(result)
    return blocking_calls.can_continue(tid, parts[0])
