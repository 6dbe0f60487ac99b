"""Finds the processes that handle the signals of children or timers, before such a signal makes a call fail.

Trapping sigaction() would find them all in time, but would make that call fail in turn: with EINTR if any other signal
comes before the worker has received it, and with ENOSYS once the switch has been killed. So the worker reads /proc:

- It *scans* a program's processes after the start, and for as long as they execute new commands.
- It looks at the caller of a trapped call, at most once a second, and seizes it for the tracer (`seized_threads`). It
  includes the parent of a fork, so that a child which resolves a name for its parent cannot exit too early.

/proc does not show SA_RESTART, so the program's signal tracer examines each process that is found. A process that no
scan has found can still lose its first call, if the signal comes before the worker seizes it. One that installs its
handler just after a call is unprotected for up to a second.
"""

import heapq
import time
from collections.abc import Callable
from contextlib import suppress

from appswitch.control.channel import messages
from appswitch.linux.events.timers import Timer
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.program import TrappedProgram
from appswitch.trap.signals.program_handlers import ProgramHandlers
from appswitch.trap.supervisor_link import SupervisorLink
from appswitch.trap.worker import Worker

#: Seconds from a new command to the next scan. The interval then grows, and the scans end when it passes the maximum.
_FIRST_INTERVAL, _MAX_INTERVAL = 0.005, 0.75
_INTERVAL_GROWTH = 1.5
#: The share of a worker's time that scans may take, and the seconds over which they can save that up.
_SHARE, _SAVING_PERIOD = 0.003, 3.0
#: The seconds that each new program adds to that share, so that others cannot delay its first scans, and their maximum.
_START_CREDIT, _MAX_CREDIT = 0.008, 0.2


class HandlerSearch:
    """Schedules the scans of a worker's programs, and implements `program_handlers.Search`."""

    def __init__(self, worker: Worker, supervisor: SupervisorLink) -> None:
        self._worker = worker
        self._supervisor = supervisor
        self._programs: dict[int, ProgramHandlers] = {}
        #: The seconds between each program's scans.
        self._intervals: dict[int, float] = {}
        #: The time of each program's next scan, and a heap of the same. The heap may have outdated entries.
        self._due: dict[int, float] = {}
        self._queue: list[tuple[float, int]] = []
        self._timer = Timer(worker.events, self._scan_next)
        self._paused_until = 0.0
        self._credit = 0.0
        #: The `known_callers` that are not empty, by program.
        self._known_callers: dict[int, dict[int, None]] = {}
        worker.listeners.on_sweep.append(self._forget_callers)

    def attach(self, program: TrappedProgram, pid: int, answer: Callable[[Call], None]) -> None:
        handlers = ProgramHandlers(self._worker, self, program, pid, answer)
        program.handler_watch = self._programs[program.number] = handlers
        self._credit = min(self._credit + _START_CREDIT, _MAX_CREDIT)
        self.restart(program.number)

    def detach(self, program: TrappedProgram) -> None:
        program.handler_watch = None
        if (handlers := self._programs.pop(program.number, None)) is not None:
            handlers.on_tracer_ended()
        self._intervals.pop(program.number, None)
        self._due.pop(program.number, None)

    def restart(self, number: int) -> None:
        self._intervals[number] = _FIRST_INTERVAL
        self._schedule(number)

    def add_caller(self, program: TrappedProgram, key: int) -> bool:
        is_known = key in program.known_callers
        program.known_callers[key] = None
        self._known_callers[program.number] = program.known_callers
        return is_known

    def request_tracer(self, number: int) -> None:
        self._supervisor.send(messages.HandlerFound(number))

    def _forget_callers(self) -> None:
        while self._known_callers:
            self._known_callers.popitem()[1].clear()

    def _schedule(self, number: int) -> None:
        due = time.monotonic() + self._intervals[number]
        if number not in self._due or due < self._due[number]:
            self._due[number] = due
            heapq.heappush(self._queue, (due, number))
            self._start_timer()

    def _start_timer(self) -> None:
        while self._queue:
            due, number = self._queue[0]
            if self._due.get(number) == due:
                self._timer.start_at(due if self._credit else max(due, self._paused_until))
                return
            heapq.heappop(self._queue)  # it is outdated

    def _charge(self, seconds: float) -> None:
        """Take a scan's processor time from the credit, or pause the scans to stay within their share."""
        if self._credit:
            self._credit = max(0.0, self._credit - seconds)
        else:
            self._paused_until = max(self._paused_until, time.monotonic() - _SAVING_PERIOD) + seconds / _SHARE

    def _scan_next(self) -> None:
        due, number = heapq.heappop(self._queue)
        if self._due.get(number) == due:
            del self._due[number]
            self._intervals[number] *= _INTERVAL_GROWTH
            started = time.thread_time()
            with suppress(OSError):  # the worker lacks descriptors
                self._worker.events.owned_by(number, self._programs[number].scan)()
            self._charge(time.thread_time() - started)
            if self._intervals[number] <= _MAX_INTERVAL:
                self._schedule(number)
        self._start_timer()
