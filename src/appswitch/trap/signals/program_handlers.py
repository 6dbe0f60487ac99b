"""Has a program's signal tracer examine the processes in which the worker finds handlers (`handler_search`)."""

import logging
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import NamedTuple, Protocol

from appswitch.linux.arch import NR
from appswitch.linux.events.timers import Timer
from appswitch.linux.process import procfs
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.program import TrappedProgram, caller_key
from appswitch.trap.signals import process_handlers, seized_threads
from appswitch.trap.signals.process_handlers import Handlers, InspectedProcess
from appswitch.trap.worker import Worker
from appswitch.util.limits.bounded_dict import BoundedDict

log = logging.getLogger("appswitch.worker")

#: A scan reads this many processes, the newest first. The others are found at their trapped calls.
_MAX_SCANNED = 24
#: Scans also start at this many of the latest callers, which may have lost their parents.
_MAX_CALLERS = 4
#: The size of each of a program's caches. The oldest entry makes room, and that process is then examined again.
_MAX_CACHED = 256
#: Seconds after which the seized threads continue if the tracer does not answer. None is seized again until it does.
_SEIZE_TIMEOUT = 2.0
#: Seconds after which a fork that was released for its SA_RESTART is examined again at a call, because it may have
#: restored the handler that it had inherited. The period doubles up to the maximum.
_FIRST_VALIDITY, _MAX_VALIDITY = 2.0, 64.0


class Search(Protocol):
    """What the programs of a worker share."""

    def restart(self, number: int) -> None:
        """Scan a program at short intervals again."""

    def add_caller(self, program: TrappedProgram, key: int) -> bool:
        """Remember a caller until the next sweep. Return whether it was known."""

    def request_tracer(self, number: int) -> None: ...


class _Passed(NamedTuple):
    """What is needed to undo the handover of a thread: its own signal mask, and its process's handlers."""

    mask: int
    handlers: Handlers


class _OwnVerdict(NamedTuple):
    """The handlers that had SA_RESTART in one process at a monotonic time, and for how many seconds that is trusted."""

    handlers: Handlers
    time: float
    validity: float


class ProgramHandlers:
    """Implements `program.HandlerWatch` for a program whose first process is `pid`.

    `answer` handles a call that has waited for the tracer.
    """

    def __init__(
        self, worker: Worker, search: Search, program: TrappedProgram, pid: int, answer: Callable[[Call], None]
    ) -> None:
        self._worker = worker
        self._search = search
        self._program = program
        self._pid = pid
        self._answer = answer
        self._callers: deque[int] = deque(maxlen=_MAX_CALLERS)
        #: The addresses of the commands that were seen.
        self._commands = BoundedDict[tuple[int, int], None](_MAX_CACHED)
        #: The handlers that have SA_RESTART in every examined process, and those that lack it in one.
        self._harmless = BoundedDict[Handlers, None](_MAX_CACHED)
        self._harmful = BoundedDict[Handlers, None](_MAX_CACHED)
        #: The handlers that are known to have SA_RESTART only in one process, such as a fork that has added the flag.
        self._harmless_in = BoundedDict[int, _OwnVerdict](_MAX_CACHED)
        #: The processes that the tracer was asked to examine, and those of them to which it has not attached yet.
        self._asked = BoundedDict[int, Handlers](_MAX_CACHED)
        self._unattached = BoundedDict[int, None](_MAX_CACHED)
        #: The threads that the worker has seized until then, and those that it has passed on to the tracer.
        self._seized: dict[int, tuple[Call, InspectedProcess]] = {}
        self._passed: dict[int, _Passed] = {}
        self._timeout = Timer(worker.events, self._release_seized)
        self._has_logged = False
        self._is_paused = False

    # finding processes ------------------------------------------------------------------------------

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
        if call.tid in self._passed:  # no code of the program may run while its signals are blocked
            self._worker.pending.park(self._program, call)
            return True
        if call.nr == NR.ptrace:  # a debugger needs its threads untraced
            return False
        # A traced server may fork for each connection. Every bash makes a trapped call, and must start quickly.
        is_traced = self._program.signal_tracer is not None and procfs.tracer_of(call.tid)
        if is_traced or process_handlers.has_exempt_name(call.tid):
            self._search.add_caller(self._program, caller_key(call.tid, call.ip))
            return False
        try:
            pid = self._program.group(call.tid)
        except OSError:  # the thread was killed
            return False
        is_known = self._search.add_caller(self._program, caller_key(pid, call.ip))
        self._search.add_caller(self._program, caller_key(call.tid, call.ip))
        if is_known or (process := process_handlers.read(pid)) is None:
            return False
        is_seized = self._seize(process, call)  # first, because a signal can come at any moment
        if self._note_command(process):
            self._callers.append(pid)
        return is_seized

    def _note_command(self, process: InspectedProcess) -> bool:
        """Return whether a process runs a new command, and then keep scanning, because that may install handlers."""
        command = process.handlers.code, process.handlers.stack
        if command in self._commands:
            return False
        self._commands[command] = None
        self._search.restart(self._program.number)
        return True

    def _is_suspect(self, process: InspectedProcess, *, is_calling: bool = False) -> bool:
        """Return whether a process has handlers of which nothing is known, or nothing recent if it `is_calling`."""
        if self._is_paused:
            return False
        if (own := self._harmless_in.get(process.pid)) is not None and own.handlers == process.handlers:
            return is_calling and time.monotonic() > own.time + own.validity
        self._harmless_in.pop(process.pid, None)
        if not process.handlers.signals or process.handlers in self._harmless:
            return False
        if not process.is_exempt():
            return True
        if process.is_current():  # or it has become a shell only now
            self._harmless[process.handlers] = None
        return False

    def _consider(self, process: InspectedProcess) -> None:
        """Have the tracer examine a process, unless that is unnecessary."""
        if self._asked.get(process.pid) == process.handlers or not self._is_suspect(process):
            return
        if not procfs.tracer_of(process.pid) and process.is_current():
            self._ask(process)

    def _seize(self, process: InspectedProcess, call: Call) -> bool:
        """Stop a caller that the tracer should examine, and return whether it was stopped."""
        is_overdue = bool(self._unattached) and not self._timeout.pending
        is_settled = self._asked.get(process.pid) == process.handlers and process.pid not in self._unattached
        if is_overdue or is_settled or not self._is_suspect(process, is_calling=True):
            return False
        if not seized_threads.seize(self._worker.events, self._program.generator, call):
            self._consider(process)
            return False
        self._seized[call.tid] = call, process
        if process.is_fork and (parent := process_handlers.read(process.parent)) is not None:
            self._consider(parent)
        self._ask(process)
        return True

    # the tracer -------------------------------------------------------------------------------------

    def _ask(self, process: InspectedProcess) -> None:
        if not self._unattached:
            self._timeout.start(_SEIZE_TIMEOUT)
            if self._program.signal_tracer is None:
                self._search.request_tracer(self._program.number)
        self._asked[process.pid] = process.handlers
        self._unattached[process.pid] = None
        self._send(process.pid)

    def _send(self, pid: int) -> None:
        if (tracer := self._program.signal_tracer) is not None:
            self._program.interruptions.expect_more()  # the tracer stops a thread, as a signal would
            if not tracer.examine(pid):
                self._asked.pop(pid, None)
                self.on_attached(pid)

    def set_paused(self, is_paused: bool) -> None:
        self._is_paused = is_paused
        if is_paused:
            self._abandon_requests()
        else:
            self._search.restart(self._program.number)

    def on_tracer_started(self) -> None:
        for pid in list(self._unattached):
            self._send(pid)

    def _abandon_requests(self) -> None:
        self._asked.clear()
        self._unattached.clear()
        self._timeout.cancel()
        self._release_seized()

    def on_tracer_ended(self) -> None:
        self._abandon_requests()
        while self._passed:
            tid, passed = self._passed.popitem()
            seized_threads.take_back(self._worker.events, tid, passed.mask)

    def on_attached(self, pid: int) -> None:
        self._unattached.pop(pid, None)
        if not self._unattached:
            self._timeout.cancel()
        for tid in [tid for tid, (_, process) in self._seized.items() if process.pid == pid]:
            seized_threads.pass_on(self._worker.events, tid, partial(self._pass_on, *self._seized.pop(tid)))

    def _pass_on(self, call: Call, process: InspectedProcess, mask: int) -> None:
        tid, tracer = call.tid, self._program.signal_tracer
        if tracer is not None and tracer.take_over(tid, process.pid, mask):
            self._passed[tid] = _Passed(mask, process.handlers)
            self._program.known_callers.pop(caller_key(tid, call.ip), None)
        else:
            seized_threads.take_back(self._worker.events, tid, mask)

    def on_taken_over(self, tid: int, *, has_succeeded: bool) -> None:
        if (passed := self._passed.pop(tid, None)) is None:
            return
        if not has_succeeded:
            self._harmless[passed.handlers] = None  # the tracer may not attach to it
            self._harmless_in.pop(tid, None)
            seized_threads.take_back(self._worker.events, tid, passed.mask)
        elif (waiting := self._worker.pending.by_thread.get(tid)) is not None:  # its next call may have come first
            waiting.resume(partial(self._answer, waiting.call))

    def _release_seized(self) -> None:
        while self._seized:
            seized_threads.release(self._worker.events, self._seized.popitem()[0])

    def on_examined(self, pid: int, restarting: int, *, is_traced: bool) -> None:
        if (asked := self._asked.pop(pid, None)) is not None:
            self._record(pid, asked, restarting, is_shared=asked not in self._harmful)
        elif (process := process_handlers.read(pid)) is not None:  # the tracer has reviewed it
            self._record(pid, process.handlers, restarting, is_shared=False)
        if is_traced and not self._has_logged:
            self._has_logged = True
            log.info(
                "process %d of program %d (%s) handles the signals of children or timers: its calls are restarted. "
                "Use `appswitch debug` to attach a debugger from outside",
                pid, self._program.number, self._program.identity.label,
            )  # fmt: skip

    def _record(self, pid: int, handlers: Handlers, restarting: int, *, is_shared: bool) -> None:
        """Remember the result of an examination. If it `is_shared`, it also stands for related processes."""
        earlier = self._harmless_in.pop(pid, None)
        if handlers.signals & ~restarting:
            self._harmful[handlers] = None
            self._harmless.pop(handlers, None)
        elif is_shared and earlier is None:
            self._harmless[handlers] = None
        else:
            validity = _FIRST_VALIDITY if earlier is None else min(2 * earlier.validity, _MAX_VALIDITY)
            self._harmless_in[pid] = _OwnVerdict(handlers, time.monotonic(), validity)

    def on_released(self, pid: int) -> None:
        self._asked.pop(pid, None)
        if (process := process_handlers.read(pid)) is not None:
            self._consider(process)
        self._search.restart(self._program.number)
