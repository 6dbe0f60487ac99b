"""Decides which processes a selective signal tracer keeps: those with a handler that lacks SA_RESTART.

The worker names the first ones, and the kernel adds their forks. Each of them is *reviewed* at growing intervals, which
only reads /proc. That shows whether a process still has handlers, but not their flags. For those, one of its threads is
*probed* at its next system call (`handler_probes`), at the moments that `model.serving.signal_handlers` chooses.

The threads of a released process are stopped, and the tracer detaches from each at its next stop. The worker finds such
a process again as it finds any other.
"""

import socket
from contextlib import suppress
from dataclasses import dataclass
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
from appswitch.trap.tracer.stopped_call import StoppedCall
from appswitch.trap.tracer.stops import Stops
from appswitch.trap.tracer.tracees import Tracees


class _Probe(NamedTuple):
    """The process of a thread that is to be probed. `signals` is the mask that its review has seen, if it had one."""

    pid: int
    signals: int | None = None


@dataclass(slots=True)
class _Process:
    """A process that is traced with all its threads."""

    #: The mask of the signals that it handled when it was last probed, or None if it has not been yet.
    probed: int | None
    #: The same at its last review.
    signals: int = 0
    reviews: int = 0
    timer: int = 0
    is_probed_at_signal: bool = False
    #: Once it is released, its threads that are still attached.
    leaving: set[int] | None = None


class Examinations:
    """Examines the processes of one program, which has started with so many seccomp `filters`."""

    def __init__(self, link: socket.socket, tracees: Tracees, timers: Timers, filters: int) -> None:
        self._link = link
        self._tracees = tracees
        self._timers = timers
        self._filters = filters
        self.interrupts = interrupts.DeferredInterrupts(timers)
        self.debuggers = Debuggers(timers, self._on_debuggers_exited)
        self._processes: dict[int, _Process] = {}
        #: The threads that will be asked for their handlers at their next system call.
        self._probes: dict[int, _Probe] = {}
        #: The process of each thread that is to be detached at its next stop.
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
        if self.debuggers:  # one may be about to attach to it
            self._yielded.add(pid)
        elif self._has_probe(pid):
            pass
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
        self._probes[tid] = _Probe(pid)

    def report_untraced(self) -> None:
        """Name to the worker each of the program's processes that it may want examined."""
        for tid in self._tracees.untraced_processes():
            if (process := process_handlers.read(tid)) is not None and process.handlers.signals:
                protocol.send(self._link, TracerPacket(protocol.RELEASED, tid))

    def on_prepared(self, pid: int) -> None:
        """Stop the threads that a review has asked for, now that the worker expects interrupted calls."""
        if (process := self._processes.get(pid)) is None or self._has_probe(pid):
            return
        if process.leaving is not None or not process.signals:
            self._release(pid)
        elif (tid := interrupts.quickest_thread(pid)) in self._tracees.threads:
            self._probes[tid] = _Probe(pid, process.signals)
            self.interrupts.request(tid)

    # the threads' events ----------------------------------------------------------------------------

    def on_new_thread(self, tid: int) -> None:
        """Schedule the first review of a fork. That review ends the series if it is only a thread."""
        if self._tracees.is_selective and tid not in self._processes:
            self._keep(tid, None)

    def on_signal(self, tid: int, number: int) -> None:
        """Have a fork probed that has stopped for a signal anyway, at most once between two reviews."""
        process = self._processes.get(tid)
        if process is not None and process.is_probed_at_signal and number in signal_handlers.RECURRING_SIGNALS:
            process.is_probed_at_signal = False
            if process.leaving is None and not self._has_probe(tid):
                self._probes[tid] = _Probe(tid, process.signals)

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
        if (pid := self._leaving.pop(tid, None)) is None:
            if (process := self._processes.get(tid)) is not None and process.leaving is None:
                self._forget(tid)
        elif (leaving := self._processes[pid].leaving) is not None:
            leaving.discard(tid)
            if not leaving:
                self._release(pid)  # it may have started more threads meanwhile

    # verdicts ---------------------------------------------------------------------------------------

    def _conclude(self, tid: int, probe: _Probe, handlers: handler_probes.HandlerMasks | None) -> bool:
        """Keep or release the process of a probed thread, and return whether it is kept."""
        pid = probe.pid
        if probe.signals is not None and (handlers is None or handlers.handled != probe.signals):
            return True  # a handler with SA_RESETHAND is gone for a moment, so leave this to the next review
        is_kept = handlers is None or handlers.handled != handlers.restarting or not self._tracees.is_selective
        if is_kept and self.debuggers and pid not in self._processes:
            self._yielded.add(pid)
            return False
        if is_kept and probe.signals is not None:
            if (process := self._processes.get(pid)) is not None:
                process.probed = probe.signals
        elif is_kept:
            with suppress(OSError):  # it has left the program meanwhile
                self._tracees.extend_to_process(tid)
            self._keep(pid, None if handlers is None else handlers.handled)
        restarting = 0 if handlers is None else handlers.restarting
        protocol.send(self._link, TracerPacket(protocol.EXAMINED, pid, restarting, call=is_kept))
        if not is_kept and pid in self._processes:
            self._release(pid, stopped=tid)
        return is_kept

    def _keep(self, pid: int, probed: int | None) -> None:
        """Start the reviews of a process anew, and stop releasing it."""
        self._forget(pid)
        if self._tracees.is_selective:
            self._processes[pid] = _Process(probed)
            self._schedule(pid)

    def _release(self, pid: int, stopped: int = 0) -> None:
        """Stop each attached thread of a process that is not `stopped` yet, or tell the worker that none is left."""
        threads = self._tracees.threads.intersection(procfs.threads(pid))
        if not threads or not self._tracees.is_selective:
            self._forget(pid)
            protocol.send(self._link, TracerPacket(protocol.RELEASED, pid))
            return
        process = self._processes[pid]
        process.leaving = threads | (process.leaving or set())
        self._leaving |= dict.fromkeys(threads, pid)
        for tid in threads - {stopped}:
            self.interrupts.request(tid)

    def _forget(self, pid: int) -> None:
        if (process := self._processes.pop(pid, None)) is not None:
            self._timers.cancel(process.timer)
            for tid in process.leaving or ():
                del self._leaving[tid]
                self.interrupts.cancel(tid)

    def _has_probe(self, pid: int) -> bool:
        return any(probe.pid == pid for probe in self._probes.values())

    # reviews ----------------------------------------------------------------------------------------

    def _schedule(self, pid: int) -> None:
        process = self._processes[pid]
        interval = signal_handlers.review_interval(process.reviews)
        process.timer = self._timers.call_later(interval, partial(self._review, pid))

    def _review(self, pid: int) -> None:
        process = self._processes[pid]
        if not self._tracees.is_selective or (not process.reviews and status_numbers(pid, b"Tgid:") != [pid]):
            self._forget(pid)
            return
        process.reviews += 1
        self._schedule(pid)
        if process.leaving is not None or self._needs_stop(pid, process):  # another stop may have consumed its last
            protocol.send(self._link, TracerPacket(protocol.PREPARE, pid))

    def _needs_stop(self, pid: int, process: _Process) -> bool:
        """Read which signals a process handles, and return whether it is to be released or probed."""
        if self._has_probe(pid) or (snapshot := process_handlers.read(pid)) is None:
            return False
        process.signals = snapshot.handlers.signals
        process.is_probed_at_signal = snapshot.is_fork
        if not process.signals:
            return True
        is_due = signal_handlers.is_probe_due(process.signals, process.probed, process.reviews, snapshot.is_fork)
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
