"""A worker's side of the link to a program's signal tracer (`trap.tracer.signal_tracer`)."""

import ctypes
import itertools
import socket
import time
from functools import partial

from appswitch.control.channel import signal_tracer_protocol as protocol
from appswitch.control.channel.signal_tracer_protocol import TracerPacket
from appswitch.linux import libc
from appswitch.linux.arch import NR
from appswitch.linux.events import continue_timer
from appswitch.linux.process import pidfd, procfs
from appswitch.linux.sockets.sockopt import TCP_CLOSE, TCP_SYN_SENT
from appswitch.linux.sockets.tcp import state_of
from appswitch.linux.sockets.view import View, view
from appswitch.linux.syscalls import ptrace
from appswitch.linux.syscalls.seccomp import Call
from appswitch.peer import handoff
from appswitch.trap.answering import answers
from appswitch.trap.answering.waiting_calls import WaitingCall
from appswitch.trap.options import KERNEL
from appswitch.trap.program import RecentSockets, TrappedProgram, as_int, cookie_of
from appswitch.trap.worker import Worker

#: Seconds for which a debugger waits for the tracer to detach.
_DETACH_TIMEOUT = continue_timer.MAX_STOP + 2.0
#: The maximum number of packets that are handled before other events.
_MAX_BATCH = 64


class SignalTracerLink:
    """Implements `program.SignalTracer`, and owns the socket `link`. It removes itself when the tracer dies."""

    def __init__(self, worker: Worker, program: TrappedProgram, link: int) -> None:
        self._worker = worker
        self._program = program
        self._link = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET, 0, link)
        self._stop_watching = worker.events.on_readable(link, self._on_readable)
        #: The ptrace() calls that wait for the tracer to detach, by request.
        self._debuggers: dict[TracerPacket, WaitingCall] = {}
        self._serials = itertools.count(time.monotonic_ns())  # answers to the previous worker may still arrive
        #: The cookies of the program's own Unix sockets whose connect() has reached the kernel.
        self._native_connects = RecentSockets()
        #: The cookies for `on_full_queue`. The parked call is no evidence, because a retry may already have ended it.
        self._queue_waiters = RecentSockets()
        #: The cookies for `owes_interruption`.
        self._owed = RecentSockets()
        if program.is_recovered:  # a worker cannot interrupt threads that have a tracer
            protocol.send(self._link, TracerPacket(protocol.RECOVER))

    def attach(self, tid: int) -> None:
        protocol.send(self._link, TracerPacket(protocol.ATTACH, tid))

    def examine(self, pid: int) -> bool:
        return protocol.send(self._link, TracerPacket(protocol.EXAMINE, pid))

    def take_over(self, tid: int, pid: int, mask: int) -> bool:
        return protocol.send(self._link, TracerPacket(protocol.TAKE_OVER, tid, pid, ctypes.c_int64(mask).value))

    def admit_debugger(self, call: Call) -> None:
        target = 0 if call.a0 == ptrace.TRACEME else as_int(call.a1)
        request = TracerPacket(protocol.DETACH, call.tid, target, next(self._serials))
        waiting = self._worker.pending.park(self._program, call)
        self._debuggers[request] = waiting
        waiting.at_end(lambda: self._debuggers.pop(request))
        waiting.until(time.monotonic() + _DETACH_TIMEOUT, partial(self._program.proceed, call))
        if not protocol.send(self._link, request):
            self._on_detached(request)

    def on_native_connect(self, call: Call, cookie: int) -> None:
        def record() -> None:
            # The kernel reports success for an answer even if a signal has just made the thread discard it.
            if not procfs.signal_masks(call.tid).deliverable and not procfs.is_stopped_by_tracer(call.tid):
                self._native_connects.add(cookie)

        answers.queued.append(record)

    def on_full_queue(self, cookie: int) -> None:
        self._queue_waiters.add(cookie)

    def owes_interruption(self, cookie: int) -> bool:
        return cookie in self._owed

    def on_interrupted(self, cookie: int) -> None:
        self._owed.discard(cookie)

    def close(self) -> None:
        self._program.signal_tracer = None
        self._stop_watching()
        self._link.close()
        for request in list(self._debuggers):
            self._on_detached(request)

    def _on_readable(self) -> None:
        watch = self._program.handler_watch
        for _ in range(_MAX_BATCH):
            try:
                packet = protocol.receive(self._link)
            except EOFError:
                self.close()
                if watch is not None:
                    watch.on_tracer_ended()
                return
            match packet:
                case None:
                    return
                case TracerPacket(protocol.WAS_WAITING, tid, number, call=system_call):
                    protocol.send(self._link, packet._replace(value=self._was_waiting(tid, system_call, number)))
                case TracerPacket(protocol.RESTARTED, tid, is_ignored):
                    self._program.failed_calls.on_restart(tid)
                    if is_ignored:
                        self._worker.pending.keep_deadline(tid)
                        self._worker.table_waiters.unanswered.pop((self._program.number, tid), None)  # no exit request
                case TracerPacket(protocol.DETACH):
                    self._on_detached(packet)
                case TracerPacket(protocol.PREPARE):
                    self._program.interruptions.expect_more()
                    protocol.send(self._link, packet)
                case TracerPacket(protocol.EXAMINE, pid) if watch is not None:
                    watch.on_attached(pid)
                case TracerPacket(protocol.TAKE_OVER, tid, call=has_succeeded) if watch is not None:
                    watch.on_taken_over(tid, has_succeeded=bool(has_succeeded))
                case TracerPacket(protocol.EXAMINED, pid, restarting, call=is_traced) if watch is not None:
                    watch.on_examined(pid, restarting, is_traced=bool(is_traced))
                case TracerPacket(protocol.RELEASED, pid) if watch is not None:
                    watch.on_released(pid)

    def _on_detached(self, request: TracerPacket) -> None:
        if (waiting := self._debuggers.get(request)) is not None:
            waiting.resume(partial(self._program.proceed, waiting.call))

    def _was_waiting(self, tid: int, system_call: int, number: int) -> bool:
        """Return whether a stopped thread's blocking connect() or accept() was waiting for more than this worker."""
        if self._program.options.generator == KERNEL:  # it traps neither call
            return True
        was_parked = False
        if (parked := self._worker.pending.by_thread.get(tid)) is not None:
            was_parked = (parked.call.nr, as_int(parked.call.a0)) == (system_call, number)
            parked.is_pending()  # this cancels it, so that it is not taken for a later call
        if (copy := pidfd.copy_of(tid, number)) < 0:
            return True
        with libc.closing_fd(copy):
            if system_call == NR.connect:
                return self._was_connecting(view(copy), was_parked)
            return was_parked or not handoff.poll_now(copy)

    def _was_connecting(self, sock: View, was_parked: bool) -> bool:
        worker = self._worker
        try:
            cookie = cookie_of(sock)
        except OSError:  # another thread has replaced the socket
            return False
        under_way = (self._native_connects, worker.connecting, worker.background, worker.table_waiters.destinations)
        if any(cookie in cookies for cookies in under_way):
            return True
        try:
            state = state_of(sock)
        except OSError:  # it is not TCP
            return False
        waited_for_queue = cookie in self._queue_waiters
        self._queue_waiters.discard(cookie)
        if state != TCP_CLOSE:
            return state == TCP_SYN_SENT or waited_for_queue
        if was_parked or waited_for_queue:
            if self.owes_interruption(cookie):  # the restart has not begun it either
                self.on_interrupted(cookie)
                return True
            self._owed.add(cookie)  # it waits for a full accept queue, and after EINTR nothing would connect it
        return False
