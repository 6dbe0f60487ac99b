"""Ends the parked calls of threads that a signal, a debugger or a freezer is waiting for.

A program's filter has WAIT_KILLABLE_RECV, so only an answer ends a call that a worker has received. That keeps the
switch from writing to memory which the program has reused, but the kernel no longer interrupts a parked call. So the
worker looks at the waiting threads, and answers with the code that the kernel would have used, such as ERESTARTSYS. The
call then counts as gone, like any that a signal has interrupted. Such a code is safe only if something is pending for
the thread, because the kernel would otherwise return it to the program.

The worker *looks* every 15 ms. For example, a server waits in a blocking accept(), and its user presses Ctrl-C.

1. The worker has parked the call. The thread sleeps in the state S.
2. Each look reads the processor time of the server's process (`_begin_look`). While that time stands still, nothing
   has woken any of its threads, so the look costs one system call for the whole process.
3. SIGINT wakes the thread. It may not leave the call, so it goes back to sleep, now in the state D.
4. That has advanced the processor time. So the next look reads the state of each waiting thread of the process, and
   finds the D (`_release_if_wanted`).
5. The worker answers with ERESTARTSYS, as a native accept() would have returned inside the kernel.
6. The kernel delivers the signal. After a handler, it fails the call with EINTR, or with SA_RESTART repeats it.

Of a process with many waiting threads, a look examines only the main thread. A *sweep* examines the others, at a pace
that its cost allows.

A thread also changes to D when it is *woken* to install a descriptor, as before a blocking connect() to the outside.
Its state then shows nothing, so each look examines it, and the worker first makes something pending itself.

Parked calls would also keep the machine from suspending. The kernel must freeze every thread first, and cannot freeze
one whose call a worker has received. So before a sleep, the worker stops receiving, and makes each parked thread repeat
its call. The new calls wait in the kernel, where they can be frozen, until the machine wakes.
"""

import os
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from appswitch.linux.arch import NR
from appswitch.linux.events.timers import Callback, Timer
from appswitch.linux.host.sleep_delay import SleepDelay
from appswitch.linux.isolation import control_groups
from appswitch.linux.process import sleepers, waiting_threads
from appswitch.linux.process.waiting_threads import UNINTERRUPTIBLE, Pending
from appswitch.linux.syscalls import ptrace
from appswitch.linux.syscalls.seccomp import ERESTARTNOINTR, ERESTARTSYS
from appswitch.trap.answering.waiting_calls import PendingCalls, WaitingCall
from appswitch.trap.events import NOBODY, Events
from appswitch.trap.program import Failure, as_int
from appswitch.trap.signals import seized_threads

#: Seconds between two looks.
_INTERVAL = 0.015
#: A process with more parked calls than this is swept.
_FEW_CALLS = 16
#: Looking takes at most this share of a processor, after a burst of these seconds. Beyond that, signals act later.
_SHARE, _BURST = 0.05, 0.05
#: Seconds of looking after which the worker serves other events.
_SLICE = 0.0005
_NATIVELY_WAITING = (NR.connect, NR.accept, NR.accept4)

#: Seconds of running time after which the worker goes on, although logind has not reported the end of the sleep.
_MAX_PAUSE = 60.0
#: Seconds between two attempts to reach logind.
_RETRY_AFTER = 10.0


@dataclass(slots=True, eq=False)
class _Watched:
    """A parked call of the process `pid`. The other fields are for a woken thread, as the last look has found it."""

    waiting: WaitingCall
    pid: int
    pending: Pending | None = None
    membership: bytes = b""
    freezer_files: Sequence[str] = ()


@dataclass(slots=True)
class _Process:
    processor_time: int | None = None
    #: Its parked calls, by thread.
    calls: dict[int, _Watched] = field(default_factory=dict)
    #: Whether an examination has found a woken thread, whose changes the time does not show.
    has_woken_calls: bool = False


class ParkedCallWatch:
    """Watches the parked calls of one worker. Its timer runs only while there are any."""

    def __init__(self, pending: PendingCalls, set_receiving: Callable[[bool], None]) -> None:
        self._pending = pending
        self._events = events = pending.events
        self._sleep = _MachineSleep(events, set_receiving, self._restart_all)
        self._timer = Timer(events, events.owned_by(NOBODY, self._look))
        self._processes: dict[int, _Process] = {}
        #: The calls that the current look has yet to examine, and those of the current sweep.
        self._urgent: deque[_Watched] = deque()
        self._sweep: deque[_Watched] = deque()
        self._next_look = 0.0
        #: The seconds that looking may still take, and when that was computed.
        self._credit, self._credited_at = _BURST, 0.0
        pending.start_watch = partial(self._timer.start, _INTERVAL)

    def _restart_all(self) -> None:
        """Make each thread leave its parked call, and repeat it."""
        for waiting in list(self._pending.by_thread.values()):
            if waiting.program.waits_killably and waiting.program.generator.valid(waiting.call):
                with suppress(OSError):  # it has exited
                    self._wake_and_release(waiting, waiting.program.group(waiting.call.tid), ERESTARTNOINTR)

    def _look(self) -> None:
        started = time.monotonic()
        try:
            if started >= self._next_look and not self._urgent:
                self._next_look = started + _INTERVAL
                self._begin_look()
            for queue in (self._urgent, self._sweep):
                end = time.monotonic() + _SLICE
                while queue and time.monotonic() < end:
                    self._examine(queue.popleft())
        finally:
            self._schedule(started)

    def _schedule(self, started: float) -> None:
        now = time.monotonic()
        self._credit = min(self._credit + (now - self._credited_at) * _SHARE, _BURST) - (now - started)
        self._credited_at = now
        self._pending.is_watched = bool(self._processes or self._pending.newly_parked)
        if not self._pending.is_watched:
            self._urgent.clear()
            self._sweep.clear()
        elif self._urgent or (self._sweep and self._credit > 0):
            self._timer.start(0)
        else:
            self._timer.start(max(self._next_look - now, -self._credit / _SHARE))

    def _begin_look(self) -> None:
        """Queue the calls whose threads may have changed. The time is read first, so that no later change is missed."""
        while self._pending.newly_parked:
            self._add(self._pending.newly_parked.popitem()[1])
        if self._processes:
            self._sleep.watch()
        is_sweeping = bool(self._sweep)
        for pid, process in self._processes.items():
            has_many = len(process.calls) > _FEW_CALLS
            # The kernel adds up the time of all threads, which would leave little of the budget for the sweep.
            if not (has_many and is_sweeping):
                processor_time = waiting_threads.processor_time(pid)
                if processor_time == process.processor_time and not process.has_woken_calls:
                    continue
                process.processor_time, process.has_woken_calls = processor_time, False
                (self._sweep if has_many else self._urgent).extend(process.calls.values())
            if has_many and pid in process.calls:  # the kernel prefers the main thread for a process's signal
                self._urgent.append(process.calls[pid])

    def _add(self, waiting: WaitingCall) -> None:
        if not waiting.done:
            with suppress(OSError):  # the thread has exited
                watched = _Watched(waiting, waiting.program.group(waiting.call.tid))
                process = self._processes.setdefault(watched.pid, _Process())
                process.calls[waiting.call.tid] = watched
                process.processor_time = None

    def _examine(self, watched: _Watched) -> None:
        waiting, process = watched.waiting, self._processes.get(watched.pid)
        if process is None or process.calls.get(waiting.call.tid) is not watched:
            return  # it was queued twice, or the thread is in another call by now
        is_over = waiting.done
        if not is_over:
            try:
                is_over = self._events.owned_by(waiting.program.number, self._release_if_wanted)(watched)
            except OSError:  # the thread has exited, or descriptors are short
                is_over = not waiting.program.generator.valid(waiting.call)
                process.processor_time = None
        if is_over:
            del process.calls[waiting.call.tid]
            if not process.calls:
                del self._processes[watched.pid]

    def _release_if_wanted(self, watched: _Watched) -> bool:
        """Return whether the thread has left its call. Raises OSError."""
        waiting = watched.waiting
        call, generator = waiting.call, waiting.program.generator
        state = waiting_threads.state(watched.pid, call.tid)
        if not generator.valid(call):  # otherwise, that state was one of this call
            return True
        if state != UNINTERRUPTIBLE:
            return False
        if not generator.was_woken(call):
            generator.interrupt(call, _code_of(waiting))
            return True
        self._processes[watched.pid].has_woken_calls = True
        return _is_wanted(watched) and self._wake_and_release(waiting, watched.pid, _code_of(waiting))

    def _wake_and_release(self, waiting: WaitingCall, pid: int, code: int) -> bool:
        """Answer with `code`, after making sure that something is pending. Return False if that is impossible."""
        tid = waiting.call.tid
        release = partial(waiting.program.generator.interrupt, waiting.call, code)
        if not _is_certain(waiting_threads.pending(tid)):
            if ptrace.interrupt(tid):
                release()
                seized_threads.release(self._events, tid)
                return True
            if not (sleepers.wake_traced(pid, tid) and _is_certain(waiting_threads.pending(tid))):
                return False
        release()
        return True


class _MachineSleep:
    """`set_receiving` starts and stops the receiving of calls, and `restart_parked` releases the parked ones."""

    def __init__(self, events: Events, set_receiving: Callable[[bool], None], restart_parked: Callback) -> None:
        self._events, self._set_receiving, self._restart_parked = events, set_receiving, restart_parked
        self._delay = SleepDelay(events.on_readable, self._prepare, self._go_on)
        self._limit = Timer(events, self._go_on)
        self._next_attempt = 0.0

    def watch(self) -> None:
        """Begin to watch for sleeps. Call this whenever calls are parked, because only those need it."""
        if (now := self._events.now()) >= self._next_attempt:
            self._next_attempt = now + _RETRY_AFTER
            self._events.owned_by(NOBODY, self._delay.connect)()

    def _prepare(self) -> None:
        self._set_receiving(False)
        self._limit.start(_MAX_PAUSE)
        self._events.call_later(0, self._allow)  # after the calls that the loop has already noticed

    def _allow(self) -> None:
        if self._limit.pending:
            try:
                self._restart_parked()
            finally:
                self._delay.allow()

    def _go_on(self) -> None:
        self._limit.cancel()
        self._set_receiving(True)


def _is_certain(pending: Pending) -> bool:
    """Return whether a signal is pending for this very thread."""
    return bool(pending.own or (pending.shared and pending.thread_count == 1))


def _is_wanted(watched: _Watched) -> bool:
    """Return whether anything seems to wait for a woken thread. Raises OSError."""
    tid, earlier = watched.waiting.call.tid, watched.pending
    pending = watched.pending = waiting_threads.pending(tid)
    # The kernel prefers the main thread for a process's signal. Any other that it chooses leaves the signal pending.
    if pending.own or (pending.shared and tid == watched.pid):
        return True
    if earlier is not None and (pending.shared & earlier.shared or pending.tracer not in (0, earlier.tracer)):
        return True
    if (groups := control_groups.membership(tid)) != watched.membership:  # it can be moved while it waits
        watched.membership, watched.freezer_files = groups, control_groups.freezer_files(tid)
    is_stopped = pending.thread_count > 1 and waiting_threads.is_being_stopped(watched.pid, tid)
    return is_stopped or control_groups.is_freezing(watched.freezer_files)


def _code_of(waiting: WaitingCall) -> int:
    """Return the code that ends a call for a signal. One that never waits natively must not fail with EINTR."""
    call = waiting.call
    if waiting.program.options.wait_for and call.nr in (NR.connect, NR.getsockopt):
        return ERESTARTSYS  # it may wait for minutes, and an interpreter runs its handlers only when it has returned
    with suppress(Failure, OSError):  # another thread has closed the socket
        if call.nr not in _NATIVELY_WAITING or waiting.program.status_flags(call, as_int(call.a0)) & os.O_NONBLOCK:
            return ERESTARTNOINTR
    return ERESTARTSYS
