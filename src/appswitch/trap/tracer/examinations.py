"""Decides which processes a selective signal tracer keeps: those with a handler that lacks SA_RESTART.

The worker names the first processes, and the kernel adds their forks. The tracer learns about a process in two ways:

- A *review* only reads /proc, at growing intervals. That shows whether the process has handlers, but not their flags.
- A *probe* makes one thread ask for the flags at its next system call (`handler_probes`). That needs a stop, so it
  happens only at the moments that `model.serving.signal_handlers` chooses. Its result is a `_Verdict`.

A process passes through these states. Those in capitals are a `_Phase`. A process in its first probe has only a
`_Probe`, and a yielded process is in a set, because neither is reviewed.

    state         event                                              next state
    untraced      the worker names it (`examine`)                    first probe, with one thread attached
    untraced      the same, but a probe is impossible                KEPT
    untraced      the same, but the program runs a debugger          yielded
    untraced      a kept process has forked it (`on_new_thread`)     KEPT
    first probe   the verdict is KEEP, RELEASE or YIELD              KEPT, untraced or yielded
    KEPT          a review finds no handler                          LEAVING
    KEPT          a later probe has the verdict RELEASE              LEAVING
    KEPT          it exits, or calls exec (`on_gone`)                untraced
    KEPT          a debugger asks for it (`yield_to_debugger`)       yielded
    LEAVING       its last thread is detached (`on_gone`)            untraced
    LEAVING       the worker names it again                          KEPT
    yielded       the program's debuggers have exited                as if the worker had named it

For example, a server handles SIGCHLD without SA_RESTART, and forks a child that resets the handler.

1. The worker sees the handler in /proc (`trap.signals.handler_search`), and sends EXAMINE with the server's pid.
2. `examine` attaches to one of the server's threads, and has it stopped.
3. At that thread's next system call, `probe` makes it call sigaction() first. The flag is missing, so the verdict is
   KEEP. The tracer attaches to the other threads, and sends EXAMINED. From now on it restarts the server's trapped
   calls (`interrupted_calls`).
4. The server forks, and the kernel attaches the child. The child is KEPT too, because it has inherited the handler.
5. The child resets SIGCHLD. Its first review, 0.25 seconds after the fork, finds no handler. A stop interrupts a
   trapped call as a signal does, so the tracer first warns the worker with PREPARE.
6. The worker returns that packet, and `on_prepared` has the child's threads stopped. The child is LEAVING, and the
   tracer detaches from each thread at its next stop.
7. After the last thread, the tracer sends RELEASED. If the child installs a handler later, it begins at step 1.
"""

import socket
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial
from typing import NamedTuple

from appswitch.control.channel import signal_tracer_protocol as protocol
from appswitch.control.channel.signal_tracer_protocol import TracerPacket
from appswitch.linux.events.timers import Timers
from appswitch.linux.process import procfs
from appswitch.linux.process.program_processes import status_numbers
from appswitch.model.serving import signal_handlers
from appswitch.trap.signals import process_handlers
from appswitch.trap.tracer import handler_probes, interrupts
from appswitch.trap.tracer.debuggers import Debuggers
from appswitch.trap.tracer.handler_probes import HandlerMasks
from appswitch.trap.tracer.stopped_call import StoppedCall
from appswitch.trap.tracer.stops import Stops
from appswitch.trap.tracer.tracees import Tracees


class _Phase(Enum):
    """The state of a process whose threads the tracer has."""

    KEPT = auto()  # all its threads are traced, and it is reviewed
    LEAVING = auto()  # it has been released, but some of its threads are still attached


class _Occasion(Enum):
    """Why a thread is probed."""

    FIRST = auto()  # the worker has named its process, or has passed the thread on
    REVIEW = auto()  # a review of its kept process has asked for that


class _Verdict(Enum):
    """What follows from a probe."""

    KEEP = auto()  # a handler lacks SA_RESTART, or may lack it
    RELEASE = auto()  # all handlers have SA_RESTART
    YIELD = auto()  # the process would be kept, but a debugger may be about to attach to it
    UNDECIDED = auto()  # the probe has not confirmed the review, so the next review decides


class _Probe(NamedTuple):
    """A pending probe of a thread of the process `pid`."""

    pid: int
    occasion: _Occasion
    #: For the occasion REVIEW, the mask of the handled signals that the review has seen.
    reviewed_signals: int = 0


@dataclass(slots=True)
class _Process:
    """A process that is KEPT or LEAVING."""

    #: The mask of the signals that it handled when it was last probed, or None before its first probe.
    probed_signals: int | None
    phase: _Phase = _Phase.KEPT
    #: The mask of the signals that it handled at its last review.
    reviewed_signals: int = 0
    reviews: int = 0
    review_timer: int = 0
    #: Whether it is a fork that is to be probed when it next stops for a signal.
    is_probed_at_signal: bool = False
    #: In the phase LEAVING, its threads that are still attached.
    leaving_threads: set[int] = field(default_factory=set)


class Examinations:
    """Examines the processes of one program, which has started with so many seccomp `filters`."""

    def __init__(self, link: socket.socket, tracees: Tracees, timers: Timers, filters: int) -> None:
        self._link = link
        self._tracees = tracees
        self._timers = timers
        self._filters = filters
        self.interrupts = interrupts.DeferredInterrupts(timers)
        self.debuggers = Debuggers(timers, self._on_debuggers_exited)
        #: The processes that are KEPT or LEAVING, by pid.
        self._processes: dict[int, _Process] = {}
        #: The threads that will be asked for their handlers at their next system call.
        self._probes: dict[int, _Probe] = {}
        #: An index of all `leaving_threads`, with the pid of each. They are detached at their next stop.
        self._leaving: dict[int, int] = {}
        #: The processes that were left to debuggers.
        self._yielded: set[int] = set()

    def is_probed(self, tid: int) -> bool:
        """Return whether a thread must stop at its next system call, for `probe`."""
        return tid in self._probes

    def is_leaving(self, tid: int) -> bool:
        """Return whether the tracer should detach from a thread as soon as no call depends on it."""
        return tid in self._leaving and self._tracees.is_selective

    # the worker's requests --------------------------------------------------------------------------

    def examine(self, pid: int) -> None:
        """Attach to a process that handles the signals of children or timers. Raises OSError."""
        if self.debuggers:  # a debugger may be about to attach to it
            self._yielded.add(pid)
        elif self._has_probe(pid):
            pass  # its examination has begun
        elif pid in self._processes or pid in self._tracees.threads or not self._tracees.is_selective:
            self._keep(pid, None)
            self._tracees.attach_process(pid)
        elif not handler_probes.can_ask(pid, self._filters):
            self._tracees.attach_process(pid)
            self._keep(pid, None)
            protocol.send(self._link, TracerPacket(protocol.EXAMINED, pid, call=True))
        else:
            tid = interrupts.quickest_thread(pid)
            self.attach_for_probe(tid, pid)
            self.interrupts.request(tid)

    def attach_for_probe(self, tid: int, pid: int) -> None:
        """Attach to one thread of a process, which is probed after its next stop. Raises OSError."""
        self._tracees.attach_thread(tid)
        self._probes[tid] = _Probe(pid, _Occasion.FIRST)

    def report_untraced(self) -> None:
        """Name to the worker each of the program's processes that it may want examined."""
        for tid in self._tracees.untraced_processes():
            if (process := process_handlers.read(tid)) is not None and process.handlers.signals:
                protocol.send(self._link, TracerPacket(protocol.RELEASED, tid))

    def on_prepared(self, pid: int) -> None:
        """Stop the threads that a review has asked for, now that the worker expects interrupted calls."""
        if (process := self._processes.get(pid)) is None or self._has_probe(pid):
            return
        if process.phase is _Phase.LEAVING or not process.reviewed_signals:
            self._release(pid)
        elif (tid := interrupts.quickest_thread(pid)) in self._tracees.threads:
            self._probes[tid] = _Probe(pid, _Occasion.REVIEW, process.reviewed_signals)
            self.interrupts.request(tid)

    # the threads' events ----------------------------------------------------------------------------

    def on_new_thread(self, tid: int) -> None:
        """Schedule the first review of a fork. If the child is only a thread, that review forgets it."""
        if self._tracees.is_selective and tid not in self._processes:
            self._keep(tid, None)

    def on_signal(self, tid: int, number: int) -> None:
        """Have a fork probed that has stopped for a signal anyway, at most once between two reviews."""
        process = self._processes.get(tid)
        if process is not None and process.is_probed_at_signal and number in signal_handlers.RECURRING_SIGNALS:
            process.is_probed_at_signal = False
            if process.phase is _Phase.KEPT and not self._has_probe(tid):
                self._probes[tid] = _Probe(tid, _Occasion.REVIEW, process.reviewed_signals)

    def probe(self, tid: int, stops: Stops) -> bool:
        """Ask a thread at the entry of a call for its handlers. Return False if the caller must detach from it."""
        probe = self._probes.pop(tid)
        self.interrupts.cancel(tid)
        call = StoppedCall(tid, stops, entering=True)
        handlers = handler_probes.ask(call, self._filters)
        is_kept = self._conclude(tid, probe, handlers)
        if is_kept:
            call.return_to_entry()
        else:
            call.prepare_detach()
        return is_kept

    def on_gone(self, tid: int) -> None:
        """Forget a thread that has exited, has called exec, or was detached."""
        self._probes.pop(tid, None)
        self.interrupts.forget(tid)
        if (pid := self._leaving.pop(tid, None)) is not None:
            remaining = self._processes[pid].leaving_threads
            remaining.discard(tid)
            if not remaining:
                self._release(pid)  # it may have started more threads meanwhile
        elif (process := self._processes.get(tid)) is not None and process.phase is _Phase.KEPT:
            self._forget(tid)  # it was the main thread

    # verdicts ---------------------------------------------------------------------------------------

    def _verdict(self, probe: _Probe, handlers: HandlerMasks | None) -> _Verdict:
        """Judge the result of a probe. `handlers` is None if the thread could not be asked."""
        if probe.occasion is _Occasion.REVIEW and (handlers is None or handlers.handled != probe.reviewed_signals):
            return _Verdict.UNDECIDED  # a handler with SA_RESETHAND is gone for a moment
        if handlers is not None and handlers.handled == handlers.restarting and self._tracees.is_selective:
            return _Verdict.RELEASE
        if self.debuggers and probe.pid not in self._processes:
            return _Verdict.YIELD
        return _Verdict.KEEP

    def _conclude(self, tid: int, probe: _Probe, handlers: HandlerMasks | None) -> bool:
        """Act on the verdict of a probe, and return whether the probed thread stays attached."""
        verdict = self._verdict(probe, handlers)
        match verdict:
            case _Verdict.KEEP:
                self._keep_probed(tid, probe, handlers)
                self._report_examined(probe.pid, handlers, is_kept=True)
            case _Verdict.RELEASE:
                self._report_examined(probe.pid, handlers, is_kept=False)
                if probe.pid in self._processes:
                    self._release(probe.pid, stopped=tid)
            case _Verdict.YIELD:
                self._yielded.add(probe.pid)
        return verdict in (_Verdict.KEEP, _Verdict.UNDECIDED)

    def _report_examined(self, pid: int, handlers: HandlerMasks | None, *, is_kept: bool) -> None:
        restarting = 0 if handlers is None else handlers.restarting
        protocol.send(self._link, TracerPacket(protocol.EXAMINED, pid, restarting, call=is_kept))

    def _keep_probed(self, tid: int, probe: _Probe, handlers: HandlerMasks | None) -> None:
        """After a first probe, attach to the process's other threads. After a later one, only note the result."""
        if probe.occasion is _Occasion.FIRST:
            with suppress(OSError):  # it has left the program meanwhile
                self._tracees.extend_to_process(tid)
            self._keep(probe.pid, None if handlers is None else handlers.handled)
        elif (process := self._processes.get(probe.pid)) is not None:
            process.probed_signals = probe.reviewed_signals

    def _keep(self, pid: int, probed_signals: int | None) -> None:
        """Start the reviews of a process anew, and stop releasing it."""
        self._forget(pid)
        if self._tracees.is_selective:
            self._processes[pid] = _Process(probed_signals)
            self._schedule(pid)

    def _release(self, pid: int, stopped: int = 0) -> None:
        """Stop each attached thread of a process that is not `stopped` yet, or tell the worker that none is left."""
        threads = self._tracees.threads.intersection(procfs.threads(pid))
        if not threads or not self._tracees.is_selective:
            self._forget(pid)
            protocol.send(self._link, TracerPacket(protocol.RELEASED, pid))
            return
        process = self._processes[pid]
        process.phase = _Phase.LEAVING
        process.leaving_threads |= threads
        self._leaving |= dict.fromkeys(threads, pid)
        for tid in threads - {stopped}:
            self.interrupts.request(tid)

    def _forget(self, pid: int) -> None:
        if (process := self._processes.pop(pid, None)) is not None:
            self._timers.cancel(process.review_timer)
            for tid in process.leaving_threads:
                del self._leaving[tid]
                self.interrupts.cancel(tid)

    def _has_probe(self, pid: int) -> bool:
        return any(probe.pid == pid for probe in self._probes.values())

    # reviews ----------------------------------------------------------------------------------------

    def _schedule(self, pid: int) -> None:
        process = self._processes[pid]
        interval = signal_handlers.review_interval(process.reviews)
        process.review_timer = self._timers.call_later(interval, partial(self._review, pid))

    def _review(self, pid: int) -> None:
        process = self._processes[pid]
        if not self._tracees.is_selective or (not process.reviews and not _is_main_thread(pid)):
            self._forget(pid)
            return
        process.reviews += 1
        self._schedule(pid)
        # A leaving process is stopped again, because another stop may have consumed the request to stop.
        if process.phase is _Phase.LEAVING or self._needs_stop(pid, process):
            protocol.send(self._link, TracerPacket(protocol.PREPARE, pid))

    def _needs_stop(self, pid: int, process: _Process) -> bool:
        """Read which signals a process handles, and return whether it is to be released or probed."""
        if self._has_probe(pid) or (snapshot := process_handlers.read(pid)) is None:
            return False
        process.reviewed_signals = snapshot.handlers.signals
        process.is_probed_at_signal = snapshot.is_fork
        if not process.reviewed_signals:
            return True
        is_due = signal_handlers.is_probe_due(
            process.reviewed_signals, process.probed_signals, process.reviews, snapshot.is_fork
        )
        return is_due and handler_probes.can_ask(pid, self._filters)

    # debuggers --------------------------------------------------------------------------------------

    def yield_to_debugger(self, threads: set[int]) -> None:
        """Examine the processes of these threads again when the program's debuggers have exited."""
        self._yielded.update(pid for tid in threads for pid in status_numbers(tid, b"Tgid:"))

    def _on_debuggers_exited(self) -> None:
        if not self._tracees.is_selective:
            self._tracees.attach_program()
        while self._yielded:
            with suppress(OSError):  # it has exited
                self.examine(self._yielded.pop())


def _is_main_thread(tid: int) -> bool:
    return status_numbers(tid, b"Tgid:") == [tid]
