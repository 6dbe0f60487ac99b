"""Stops a signal tracer's threads without a signal, at a moment at which that hardly prolongs a timeout.

A call such as epoll_wait() starts its timeout again after a stop, and the kernel does not tell how much was left. So a
thread in such a call is watched in /proc, and is stopped when it has just begun its next one.
"""

import math
import os
import time
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from appswitch.linux.events.timers import Timers
from appswitch.linux.process import procfs
from appswitch.linux.process.procfs import BlockedSyscall
from appswitch.linux.syscalls import ptrace
from appswitch.model.serving.signal_handlers import tolerated_delay
from appswitch.trap.tracer import blocking_calls

#: How many of a process's threads are considered for a stop.
_MAX_THREADS = 16


class _Look(NamedTuple):
    """The call in which a thread was at a monotonic time, its timeout, and how often the thread had got a processor."""

    call: BlockedSyscall
    time: float
    timeout: float
    runs: int | None


class DeferredInterrupts:
    """The threads that are to be stopped."""

    def __init__(self, timers: Timers) -> None:
        self._timers = timers
        #: The timer of the next look at each thread that has not been interrupted yet.
        self._watched: dict[int, int] = {}
        self._interrupted: set[int] = set()

    def request(self, tid: int) -> None:
        """Make a traced thread stop, now or when its next call has begun."""
        if tid not in self._watched:
            self._look(tid, None)

    def has_caused_stop(self, tid: int) -> bool:
        """Return, once, whether a thread was interrupted from here."""
        was_interrupted = tid in self._interrupted
        self._interrupted.discard(tid)
        return was_interrupted

    def cancel(self, tid: int) -> None:
        """Stop watching a thread."""
        self._timers.cancel(self._watched.pop(tid, 0))

    def forget(self, tid: int) -> None:
        """Drop all state of a thread that is no longer traced."""
        self.cancel(tid)
        self._interrupted.discard(tid)

    def _look(self, tid: int, last: _Look | None) -> None:
        self._watched.pop(tid, None)
        now = self._timers.now()
        runs = _runs_of(tid)  # first, so that it never counts a run that began after the call was seen
        call = procfs.blocked_syscall(tid)
        if call is None and last is not None and runs is not None and runs == last.runs:
            # It was woken, but is still in the call. A stop would turn an expired timeout into a new one.
            self._watch(tid, last._replace(time=now))
            return
        if call is not None and (timeout := _timeout_of(tid, call)) < math.inf:
            longest_wait = now - last.time if last is not None and last.call != call else _age_of(tid)
            if min(longest_wait, timeout) > tolerated_delay(timeout):
                self._watch(tid, _Look(call, now, timeout, runs))
                return
        if interrupt(tid):
            self._interrupted.add(tid)

    def _watch(self, tid: int, look: _Look) -> None:
        self._watched[tid] = self._timers.call_later(tolerated_delay(look.timeout) / 2, partial(self._look, tid, look))


def interrupt(tid: int) -> bool:
    """Make a thread stop at once. Return False if this process does not trace it."""
    try:
        ptrace.request(ptrace.INTERRUPT, tid)
    except ProcessLookupError:
        return False
    return True


def quickest_thread(pid: int) -> int:
    """Return a thread of a process that can be stopped at once, or else the one with the shortest timeout."""
    timeouts = {}
    for tid in procfs.threads(pid)[:_MAX_THREADS]:
        call = procfs.blocked_syscall(tid)
        if call is None or (timeout := _timeout_of(tid, call)) == math.inf:
            return tid
        timeouts[tid] = timeout
    return min(timeouts, key=timeouts.__getitem__, default=pid)


def _timeout_of(tid: int, call: BlockedSyscall) -> float:
    """Return the seconds of the timeout that a stop would start again, or infinity if there is none."""
    with suppress(OSError):
        if blocking_calls.may_have_timeout(tid, call.call, call.arguments):
            timeout = blocking_calls.timeout_of(tid, call.call, call.arguments)
            return math.inf if timeout is None else timeout.deadline - time.monotonic()
    return math.inf


def _runs_of(tid: int) -> int | None:
    """Return how often a thread has got a processor, or None if that is unknown."""
    times = procfs.run_times(tid)
    return times.runs if times is not None and times.runs else None


def _age_of(tid: int) -> float:
    """Return the seconds since a thread has started, or 0 if it has exited."""
    with suppress(OSError):
        [ticks] = procfs.stat_numbers(f"{tid}/task/{tid}", procfs.STAT_START_TIME)
        return time.clock_gettime(time.CLOCK_BOOTTIME) - ticks / os.sysconf("SC_CLK_TCK")
    return 0.0
