"""Finds the processes that handle the signals of children or timers, before such a signal makes a call fail.

Trapping sigaction() would find them all in time, but would make that call fail in turn: with EINTR if any other signal
comes before the worker has received it, and with ENOSYS once the switch has been killed. So the worker reads /proc:

- It *scans* a program's processes after the start, and for as long as they execute new commands.
- It looks at the caller of a trapped call, at most once a second. It includes the parent of a fork, whose call then
  waits for the tracer, so that a child which resolves a name for its parent cannot exit too early.

/proc does not show SA_RESTART, so the program's signal tracer examines each process that is found. A process can still
lose a call if it installs its handler, makes that call and gets the signal before the tracer has attached.
"""

from __future__ import annotations

import heapq
import logging
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from appswitch.channel import messages
from appswitch.limits.bounded_dict import BoundedDict
from appswitch.linux.events.timers import Timer
from appswitch.linux.process import program_processes
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.answering.waiting_calls import WaitingCall
from appswitch.trap.program import TrappedProgram, caller_key
from appswitch.trap.signals import process_handlers
from appswitch.trap.signals.process_handlers import Handlers, Process
from appswitch.trap.supervisor_link import SupervisorLink
from appswitch.trap.worker import Worker

log = logging.getLogger("appswitch.worker")

#: Seconds from a new command to the next scan. The interval then grows, and the scans end when it passes the maximum.
_FIRST_INTERVAL, _MAX_INTERVAL = 0.005, 0.75
_INTERVAL_GROWTH = 1.5
#: After a scan, the worker makes no other for this multiple of its processor time, which limits their share.
_PAUSE_FACTOR = 50
#: A scan reads this many processes, the newest first. The others are found at their trapped calls.
_MAX_SCANNED = 24
#: Scans also start at this many of the latest callers, which may have lost their parents.
_MAX_CALLERS = 4
#: The size of each of a program's caches. The oldest entry makes room, and that process is then examined again.
_MAX_CACHED = 256
#: Seconds after which a held call continues without a tracer.
_HOLD_TIMEOUT = 0.5


class ProgramHandlers:
    """Implements `program.HandlerWatch` for a program whose first process is `pid`.

    `answer` handles a call that was held.
    """

    def __init__(
        self, search: HandlerSearch, program: TrappedProgram, pid: int, answer: Callable[[Call], None]
    ) -> None:
        self._search = search
        self._program = program
        self._pid = pid
        self._answer = answer
        #: Seconds until the scan after the next.
        self.interval = _FIRST_INTERVAL
        self._callers: deque[int] = deque(maxlen=_MAX_CALLERS)
        #: The addresses of the commands that were seen.
        self._commands = BoundedDict[tuple[int, int], None](_MAX_CACHED)
        self._harmless = BoundedDict[Handlers, None](_MAX_CACHED)
        #: The processes that the tracer was asked to examine, and those of them to which it has not attached yet.
        self._asked = BoundedDict[int, Handlers](_MAX_CACHED)
        self._unattached: dict[int, None] = {}
        #: The calls that wait until that is empty, and the time at which they continue anyway.
        self._held: list[WaitingCall] = []
        self._deadline = 0.0
        self._has_logged = False

    def scan(self) -> None:
        pids = [*self._callers, self._pid]
        seen: set[int] = set()
        while pids and len(seen) < _MAX_SCANNED:
            if (pid := pids.pop()) not in seen:
                seen.add(pid)
                if (process := process_handlers.read(pid)) is not None:
                    self._note_command(process)
                    self._consider(process)
                    pids += process.children()

    def on_new_caller(self, call: Call) -> bool:
        try:
            pid = self._program.group(call.tid)
        except OSError:  # the thread was killed
            return False
        is_known = self._search.add_caller(self._program, caller_key(pid, call.ip))
        self._search.add_caller(self._program, caller_key(call.tid, call.ip))
        if is_known or (process := process_handlers.read(pid)) is None:
            return False
        if self._note_command(process):
            self._callers.append(pid)
        if not self._is_suspect(process):
            return False
        if process.is_fork and (parent := process_handlers.read(process.parent)) is not None:
            self._consider(parent)
        self._consider(process)
        if pid not in self._unattached or time.monotonic() >= self._deadline or not process.can_wait_for_tracer():
            return False
        waiting = self._search.worker.pending.park(self._program, call)
        waiting.until(self._deadline, partial(self._answer, call))
        self._held.append(waiting)
        return True

    def on_tracer_started(self) -> None:
        for pid in list(self._unattached):
            self._send(pid)

    def on_tracer_ended(self) -> None:
        self._asked.clear()
        for pid in list(self._unattached):
            self.on_attached(pid)

    def on_attached(self, pid: int) -> None:
        self._unattached.pop(pid, None)
        if not self._unattached:
            held, self._held = self._held, []
            for waiting in held:
                waiting.resume(partial(self._answer, waiting.call))

    def on_examined(self, pid: int, restarting: int, *, is_traced: bool) -> None:
        if (handlers := self._asked.pop(pid, None)) is not None and not handlers.signals & ~restarting:
            self._harmless[handlers] = None
        if is_traced and not self._has_logged:
            self._has_logged = True
            log.info(
                "process %d of program %d (%s) handles the signals of children or timers: its calls are restarted. "
                "Use --restart-calls never to attach a debugger from outside",
                pid, self._program.number, self._program.identity.label,
            )  # fmt: skip

    def on_released(self, pid: int) -> None:
        self._asked.pop(pid, None)
        self._search.restart(self._program.number)

    def _note_command(self, process: Process) -> bool:
        """Return whether a process runs a new command, and then keep scanning, because that may install handlers."""
        command = process.handlers.code, process.handlers.stack
        if command in self._commands:
            return False
        self._commands[command] = None
        self._search.restart(self._program.number)
        return True

    def _is_suspect(self, process: Process) -> bool:
        return bool(process.handlers.signals) and process.handlers not in self._harmless

    def _consider(self, process: Process) -> None:
        """Have the tracer examine a process, unless the result is known."""
        pid = process.pid
        if not self._is_suspect(process) or self._asked.get(pid) == process.handlers:
            return
        if program_processes.status_numbers(pid, b"TracerPid:") != [0]:
            return
        is_exempt = process.is_exempt()
        if (again := process_handlers.read(pid)) is None or again.handlers != process.handlers:
            return  # it has exited or called exec meanwhile
        if is_exempt:
            self._harmless[process.handlers] = None
            return
        self._asked[pid] = process.handlers
        if not self._unattached:
            self._deadline = time.monotonic() + _HOLD_TIMEOUT
            if self._program.signal_tracer is None:
                self._search.supervisor.send(messages.HandlerFound(self._program.number))
        if len(self._unattached) < _MAX_CACHED:
            self._unattached[pid] = None
        self._send(pid)

    def _send(self, pid: int) -> None:
        if (tracer := self._program.signal_tracer) is not None:
            self._program.interruptions.expect_more()  # the tracer stops a thread, as a signal would
            if not tracer.examine(pid):
                self._asked.pop(pid, None)
                self.on_attached(pid)


class HandlerSearch:
    """Schedules the scans of a worker's programs."""

    def __init__(self, worker: Worker, supervisor: SupervisorLink) -> None:
        self.worker = worker
        self.supervisor = supervisor
        self._programs: dict[int, ProgramHandlers] = {}
        #: The time of each program's next scan, and a heap of the same. The heap may have outdated entries.
        self._due: dict[int, float] = {}
        self._queue: list[tuple[float, int]] = []
        self._timer = Timer(worker.events, self._scan_next)
        self._paused_until = 0.0
        #: The `known_callers` that are not empty, by program.
        self._known_callers: dict[int, dict[int, None]] = {}
        worker.listeners.on_sweep.append(self._forget_callers)

    def attach(self, program: TrappedProgram, pid: int, answer: Callable[[Call], None]) -> None:
        program.handler_watch = self._programs[program.number] = ProgramHandlers(self, program, pid, answer)
        self.restart(program.number)

    def detach(self, program: TrappedProgram) -> None:
        program.handler_watch = None
        self._programs.pop(program.number, None)
        self._due.pop(program.number, None)

    def restart(self, number: int) -> None:
        """Scan a program at short intervals again."""
        self._programs[number].interval = _FIRST_INTERVAL
        self._schedule(number)

    def add_caller(self, program: TrappedProgram, key: int) -> bool:
        """Remember a caller until the next sweep. Return whether it was known."""
        is_known = key in program.known_callers
        program.known_callers[key] = None
        self._known_callers[program.number] = program.known_callers
        return is_known

    def _forget_callers(self) -> None:
        while self._known_callers:
            self._known_callers.popitem()[1].clear()

    def _schedule(self, number: int) -> None:
        due = time.monotonic() + self._programs[number].interval
        if number not in self._due or due < self._due[number]:
            self._due[number] = due
            heapq.heappush(self._queue, (due, number))
            self._start_timer()

    def _start_timer(self) -> None:
        while self._queue and self._due.get(self._queue[0][1]) != self._queue[0][0]:
            heapq.heappop(self._queue)
        if self._queue:
            self._timer.start_at(max(self._queue[0][0], self._paused_until))

    def _scan_next(self) -> None:
        due, number = heapq.heappop(self._queue)
        if self._due.get(number) == due:
            del self._due[number]
            handlers = self._programs[number]
            handlers.interval *= _INTERVAL_GROWTH
            started = time.thread_time()
            with suppress(OSError):  # the worker lacks descriptors
                handlers.scan()
            self._paused_until = time.monotonic() + _PAUSE_FACTOR * (time.thread_time() - started)
            if handlers.interval <= _MAX_INTERVAL:
                self._schedule(number)
        self._start_timer()
