"""The main loop of a worker process.

It receives the trapped calls of its programs, and passes them to the handlers in `calls`. It also attaches and detaches
programs as the supervisor directs, and recovers their state after the previous worker died. If the optional C extension
(`_core`) is available, that runs the loop and passes back the calls that it declines. A *generator* delivers a
program's calls, by seccomp or ptrace. An *end* is the record of one connected socket.
"""

from __future__ import annotations

import errno
import gc
import logging
import os
import select
import signal
import socket
import time
from collections import deque
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import NoReturn

from appswitch.channel import codec, messages
from appswitch.features.apps.worker.opened_arrivals import OpenedPorts
from appswitch.features.containers.worker.engine_network import EngineNetwork
from appswitch.features.kernel.worker import bound_sockets, inbound
from appswitch.features.kernel.worker.programs import KernelCalls, KernelGenerator
from appswitch.linux.arch import NUMBERS
from appswitch.linux.events import signalfd
from appswitch.linux.process import priority, procfs
from appswitch.linux.process.sink import Sink
from appswitch.linux.storage import reserve
from appswitch.linux.syscalls import ptrace
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.cluster.node import LocalNode
from appswitch.model.containers.container import NOBODY
from appswitch.model.options.exposure import PublishedSocket
from appswitch.model.serving.wait_budget import WaitBudget
from appswitch.table.connections import end_index
from appswitch.table.connections.ends import INITIAL_SIZE, TCP
from appswitch.table.telemetry.counters import Counters
from appswitch.trap import core, core_support
from appswitch.trap.answering import new_descriptors, waiting_calls
from appswitch.trap.calls import HANDLERS, accept, detached_route, socket_32_bits
from appswitch.trap.generators import Generator
from appswitch.trap.generators.ptrace import PtraceGenerator
from appswitch.trap.generators.seccomp import SeccompGenerator
from appswitch.trap.health.monitor import HealthMonitor
from appswitch.trap.idle import IdleReport
from appswitch.trap.inbound.arrivals import Arrivals
from appswitch.trap.inbound.published_arrivals import PublishedPorts
from appswitch.trap.inspection import accepted_sockets
from appswitch.trap.listeners.queue_export import QueueExport
from appswitch.trap.options import KERNEL, PTRACE, ProgramOptions, WorkerSettings
from appswitch.trap.program import TrappedProgram
from appswitch.trap.recovery import handover, inheritance
from appswitch.trap.recovery.call_state import CallState
from appswitch.trap.recovery.touched_log import TouchedLog
from appswitch.trap.signals.signal_tracer_link import SignalTracerLink
from appswitch.trap.supervisor_link import SupervisorLink
from appswitch.trap.tracing.generator import TracingGenerator
from appswitch.trap.transports import remote
from appswitch.trap.worker import Worker

log = logging.getLogger("appswitch.worker")

#: Seconds to wait for interrupted threads to stop, and between later attempts to detach from the rest.
_RESTART_TIMEOUT, _DETACH_RETRY_INTERVAL = 0.05, 0.2
#: Exited programs are detached in batches of this size, a millisecond or two each, so that calls are served in between.
_DETACH_BATCH = 8
_BY_NUMBER = {NUMBERS[name]: handler for name, handler in HANDLERS.items() if name in NUMBERS}
_BY_NUMBER |= dict.fromkeys(socket_32_bits.NUMBERS, socket_32_bits.refuse)
_TRAPPED = {*_BY_NUMBER, NUMBERS["socket"]}


def _unknown(_: Worker, program: TrappedProgram, call: Call) -> None:
    program.fail(call, errno.ENOSYS)  # the filter is not ours, so another client of the control socket installed it


class ListenerReactions:
    """Implements `worker.Reactions`: connects one worker's events to their handlers."""

    def __init__(self) -> None:
        self.arrivals, self.published = Arrivals(), PublishedPorts()
        self.queue_ready = accept.resume
        self.real_port_acceptor = self.arrivals.new_acceptor
        self.row_changed = self.published.changed
        self.on_late_note = accept.await_late_note
        self.handshake_escalated = remote.take_over


class WorkerLoop:
    """Serves the supervisor's messages and the programs' trapped calls."""

    def __init__(self, supervisor: SupervisorLink, settings: WorkerSettings) -> None:
        self._supervisor = supervisor
        reactions = ListenerReactions()
        self._published, self._arrivals = reactions.published, reactions.arrivals
        if core.unavailable_reason() is None:
            from appswitch.trap import _core

            reactions.arrivals.on_ready = partial(_core.arrive, reactions.arrivals)
        self._worker = Worker(self._supervisor, settings, reactions)
        self._events = self._worker.events
        self._opened = OpenedPorts(self._worker)
        self._monitor = HealthMonitor(self._worker)
        self._kernel = KernelCalls(self._worker, supervisor)
        self._queue_export = QueueExport(self._worker)
        self._idle = IdleReport(self._worker, supervisor)
        self._call_state = CallState(self._worker)
        self._touched = TouchedLog(settings.touched, self._worker.programs, self._worker.table.program)
        self._by_fd: dict[int, TrappedProgram] = {}
        #: Event handles of the programs that are not in `_by_fd`, by program.
        self._watches: dict[int, int] = {}
        #: Programs that have exited, but are not detached yet.
        self._exited: deque[TrappedProgram] = deque()
        #: The descriptors that the supervisor held for the previous worker, by program and key.
        self._stored: dict[int, dict[str, list[int]]] = {}
        #: Limits on how long the worker waits for each user's tracers.
        self._wait_budgets: dict[int, WaitBudget] = {}
        #: The sockets that the previous worker left connecting, while it made the real connections on others.
        self._placeholders = detached_route.left_over(self._worker)
        #: The cookies of the local TCP connections that the previous worker accepted, by program.
        self._accepted_before: dict[int, list[int]] = {}
        for end in self._worker.ends:
            if end.server and end.kind == TCP:
                self._accepted_before.setdefault(end.program, []).append(end.cookie)

    def _exit(self) -> NoReturn:
        for connect in list(self._worker.background.values()):
            self._events.guard(connect.splice)  # the gateway relays it; the next worker recovers only pending ones
        self._events.send_answers()
        self._events.guard(handover.save, self._worker, self._supervisor, self._arrivals, self._published, self._opened)
        self._events.guard(self._call_state.save)
        os._exit(0)

    def run(self, terminated: int) -> NoReturn:
        """Serve until the descriptor `terminated` is readable, or the supervisor is gone."""
        self._events.watch(terminated, lambda _: self._exit())
        self._events.watch(self._supervisor.fileno(), self._on_message)
        self._supervisor.send(messages.Alarm([self._events.alarm]))
        self._idle.programs_changed()
        if core.unavailable_reason() is None:
            from appswitch.trap import _core

            _core.attach(self._worker, core_support)
            _core.run(self._by_fd, self._answer, self._on_exit)
        self.run_in_python()

    def run_in_python(self) -> NoReturn:
        wait = self._events.wait
        by_fd = self._by_fd
        while True:
            for fd, events in wait():
                if (program := by_fd.get(fd)) is None:
                    continue  # a callback has handled this event
                if events & select.EPOLLIN:
                    self._trap(program)
                elif events & select.EPOLLHUP:
                    self._events.guard(self._on_exit, program)
                # POLLOUT alone means a call that a dead worker received. It will be repeated.

    def _trap(self, program: TrappedProgram) -> None:
        try:
            call = program.generator.receive()
        except OSError:
            return
        if call is None:
            return
        worker = self._worker
        worker.pending.begin(call.tid, program.number)
        worker.counters.add("traps")
        worker.listeners.sweep_soon()
        program.failed_calls.on_call(call)
        self._answer(program, call)
        self._events.send_answers()
        worker.pending.end()

    def _answer(self, program: TrappedProgram, call: Call) -> None:
        handlers = self._kernel.handlers if program.options.generator == KERNEL else _BY_NUMBER
        self._worker.handle(handlers.get(call.nr, _unknown), program, call)

    # attaching and detaching programs ---------------------------------------------------------------

    def _on_message(self, _: int) -> None:
        try:
            message = self._supervisor.receive()
        except EOFError:  # the supervisor is gone, so no worker will replace this one
            for connect in list(self._worker.background.values()):
                self._events.guard(connect.fail, errno.ECONNREFUSED)
            self._events.send_answers()
            os._exit(0)
        except codec.MissingDescriptors:
            self._worker.handle_fd_shortage(OSError(errno.EMFILE, os.strerror(errno.EMFILE)))
            return
        match message:
            case messages.Keep(key, fds, number):
                self._stored.setdefault(number, {})[key] = fds
            case messages.AttachProgram():
                self._attach(message)
            case messages.AttachSignalTracer(number, link):
                self._attach_signal_tracer(number, link)
            case messages.ReleaseListener(cookie):
                self._kernel.release(cookie)
                self._worker.listeners.release(cookie)
            case messages.AdoptListener(number, cookie) if program := self._worker.programs.get(number):
                self._adopt_listener(program, cookie)
            case messages.DetachProgram(number):
                for fd in chain.from_iterable(self._stored.pop(number, {}).values()):
                    os.close(fd)  # of a listener that it has not lived to adopt
                if program := self._worker.programs.get(number):
                    self._stop_receiving(program)
                    self._detach_soon(program)
            case messages.OpenPorts(number, places, ports):
                if program := self._worker.programs.get(number):
                    self._open_ports(program, dict(zip(places, ports, strict=True)))
                else:  # it has exited meanwhile
                    for fd in ports:
                        os.close(fd)
            case messages.ClosePorts(number, places):
                self._opened.forget(number, places)
                self._published.withdraw(self._worker, number, places)
            case messages.Synchronize(request):
                self._supervisor.send(messages.Synchronized(request))
            case messages.SetTags(number, tags, request):
                if (program := self._worker.programs.get(number)) is not None:
                    self._worker.retag(program, tags)
                self._supervisor.send(messages.Tagged(request))
            case messages.SetWorkerCount(count):
                self._worker.set_worker_count(count)
            case messages.SetNode(node):
                self._set_node(node)
                self._supervisor.send(messages.NodeApplied())
            case messages.SpliceQueue(fd):
                self._worker.splices = SupervisorLink(socket.socket(fileno=fd))
                self._worker.splices.set_events(self._events)
            case messages.Forgotten(key):
                self._worker.listeners.reserved_ports.forgotten(key)

    def _set_node(self, node: LocalNode) -> None:
        """Apply this host's cluster membership, at the worker's start and on every change."""
        hosts = self._worker.hosts
        before = hosts.node
        hosts.join(node)
        if replace(node, keys=()) != replace(before, keys=()):
            self._worker.listeners.reopen()

    def _attach(self, message: messages.AttachProgram) -> None:
        options = ProgramOptions.from_message(message.options)
        generator = self._generator(options, message)
        program = TrappedProgram(message.number, message.identity, options, generator, message.diag, message.acceptors)
        if message.trace is not None:
            try:
                program.generator = TracingGenerator(program, self._worker, Sink(message.trace))
            except OSError as error:
                log.error("program %d cannot be traced: %s", program.number, error)
        if message.container is not None:
            assert message.engine is not None
            program.engine, program.acting_uid = EngineNetwork(message.container, message.engine), NOBODY
            containers = (other for other in self._worker.programs.values() if other.engine is not None)
            if sibling := next((other for other in containers if other.owns(program.diag)), None):
                program.join(sibling)
        self._worker.programs[program.number] = program
        self._touched.attach(program)
        self._idle.programs_changed()
        if message.fallback is not None:
            self._kernel.attach(program, message.hooks, message.fallback, message.tcp_tables)
        if message.again:  # an earlier worker served this program
            self._recover(program)
        elif program.number in self._stored:  # it has inherited listeners
            self._recover_listeners(program, self._stored.pop(program.number))
        if options.allows_signal_tracer:
            program.failed_calls.watch(partial(self._on_failed_call, program), self._worker.pending.is_handling)
        if message.signal_tracer is not None:
            self._attach_signal_tracer(program.number, message.signal_tracer)
        self._start_serving(program, message)
        self._watch(program)
        self._supervisor.send(messages.Attached(program.number))

    def _attach_signal_tracer(self, number: int, link: int) -> None:
        if (program := self._worker.programs.get(number)) is None:  # it has exited meanwhile
            os.close(link)
            return
        if program.signal_tracer is not None:
            program.signal_tracer.close()
        program.signal_tracer = SignalTracerLink(self._worker, program, link)

    def _on_failed_call(self, program: TrappedProgram, tid: int, name: str) -> None:
        if program.signal_tracer is None:
            self._supervisor.send(messages.CallInterrupted(program.number, tid, name))
        else:  # a debugger has had this thread
            program.signal_tracer.attach(tid)

    def _generator(self, options: ProgramOptions, message: messages.AttachProgram) -> Generator:
        if options.generator == PTRACE:
            uid = message.identity.uid
            budget = self._wait_budgets.setdefault(uid, WaitBudget(is_owner=uid == os.geteuid()))
            return PtraceGenerator(message.listener, self._events, budget)
        return (KernelGenerator if options.generator == KERNEL else SeccompGenerator)(message.listener)

    def _start_serving(self, program: TrappedProgram, message: messages.AttachProgram) -> None:
        """Start a program's health checks, and accept on its ports of the host."""
        self._monitor.attach(program, -1 if message.runner is None else message.runner)
        self._open_ports(program, dict(zip(message.places, message.ports, strict=True)))

    def _open_ports(self, program: TrappedProgram, ports: dict[PublishedSocket, int]) -> None:
        """Take ownership of ports of the host: opened or forwarded ones (`by_host`), and those of `--expose`."""
        for endpoint in [endpoint for endpoint in ports if endpoint.by_host]:
            self._opened.add(program.number, endpoint, ports.pop(endpoint))
        self._published.publish(self._worker, program, ports)

    def _recover(self, program: TrappedProgram) -> None:
        """Restore a program's listeners and connections after the previous worker died, and restart its open calls."""
        program.is_recovered = True
        program.epolls.on_create()  # only the previous worker saw its epoll_create() calls
        stored = self._stored.pop(program.number, {})
        self._recover_ends(program, stored)
        self._call_state.restore(program)
        undelivered = handover.take(self._supervisor, stored)
        if fds := stored.pop(bound_sockets.key_of(program.number), None):
            self._kernel.bound_sockets[program.number].resume(*fds)
        self._recover_listeners(program, stored)
        self._worker.retag(program, program.identity.tags)  # the previous worker may have missed new tags
        self._events.guard(detached_route.recover, self._worker, program, self._placeholders)
        for fd, data in undelivered:
            self._events.guard(handover.resume, self._worker, self._arrivals, self._opened, fd, data)
        new_descriptors.recover(self._worker, program)
        self._restart_calls(self._worker.pending.left_over(self._worker.pending_installs.left_over_threads()))
        if program.generator.has_unanswered():
            # The previous worker died before it could record this call's thread.
            self._restart_calls(program.threads())

    def _recover_listeners(self, program: TrappedProgram, stored: dict[str, list[int]], passed: int = 0) -> None:
        unix_listeners = inbound.take_stored(stored)
        self._worker.listeners.recover(program, stored, passed)
        if program.options.generator == KERNEL:
            self._kernel.recover(program, unix_listeners)

    def _adopt_listener(self, program: TrappedProgram, cookie: int) -> None:
        """Serve a listener that the supervisor has moved to a program from its predecessor."""
        self._recover_listeners(program, self._stored.pop(program.number, {}), cookie)
        self._monitor.update_refusing(program.number)
        if (listener := self._worker.listeners.get(cookie)) is not None:
            self._worker.listeners.changed(listener.row)

    def _recover_ends(self, program: TrappedProgram, stored: dict[str, list[int]]) -> None:
        worker = self._worker
        if fds := stored.pop(accepted_sockets.key_of(program.number), None):
            worker.accepted.resume(program, *fds)
        else:
            worker.accepted.untracked.update(self._accepted_before.get(program.number, ()))
        self._accepted_before.pop(program.number, None)
        if fds := stored.pop(inheritance.key_of(program.number), None):
            ends, threads = inheritance.read(*fds)
            for end in ends:
                if end.server and end.kind == TCP and program.accepted < 0:
                    worker.accepted.untracked.add(end.cookie)
                if worker.ends.get(end.cookie) is None:
                    worker.ends.add(end)
                    worker.bound_clients.add(end)
                    worker.ends.persist_closed(end.cookie, end.closed)
            self._restart_calls(threads)
            self._supervisor.forget(inheritance.key_of(program.number))

    def _restart_calls(self, tids: list[int]) -> None:
        """Make threads repeat their trapped calls, by attaching ptrace briefly. Those that moved on are skipped."""
        remaining = [tid for tid in tids if procfs.system_call(tid) in _TRAPPED and ptrace.interrupt(tid)]
        deadline = time.monotonic() + _RESTART_TIMEOUT
        while (remaining := [tid for tid in remaining if not ptrace.release(tid)]) and time.monotonic() < deadline:
            time.sleep(0.001)
        self._detach_threads(remaining)

    def _detach_threads(self, remaining: list[int]) -> None:
        """Keep trying to detach from threads that are blocked in the kernel, on memory that their program controls."""
        remaining = [tid for tid in remaining if not ptrace.release(tid)]
        if remaining:
            self._events.call_later(_DETACH_RETRY_INTERVAL, lambda: self._detach_threads(remaining))

    def _watch(self, program: TrappedProgram) -> None:
        """Start receiving a program's calls. The main loop reads only plain seccomp; others get a callback."""
        fd = program.generator.fd
        if type(program.generator) is SeccompGenerator:
            self._by_fd[fd] = program
            self._events.add_listener(fd)
        else:
            self._watches[program.number] = self._events.watch(fd, partial(self._on_generator, program))

    def _on_generator(self, program: TrappedProgram, events: int) -> None:
        if events & select.EPOLLHUP:  # first, because a socket that has hung up is also readable
            self._on_exit(program)
        elif events & select.EPOLLIN:
            self._trap(program)

    def _on_exit(self, program: TrappedProgram) -> None:
        """Handle a program's exit. Its listeners go on until the supervisor has looked for a successor."""
        self._stop_receiving(program)
        if not self._worker.listeners.of_program(program):
            self._detach_soon(program)

    def _stop_receiving(self, program: TrappedProgram) -> None:
        if self._by_fd.pop(program.generator.fd, None) is not None or program.number in self._watches:
            self._events.remove_listener(program.generator.fd)
        if program.number in self._watches:
            self._events.forget(self._watches.pop(program.number))

    def _detach_soon(self, program: TrappedProgram) -> None:
        """Schedule the detach of a program that has exited. Many may exit together, so calls are served first."""
        if program in self._exited:
            return
        self._exited.append(program)
        if len(self._exited) == 1:
            self._events.call_later(0, self._detach_batch)

    def _detach_batch(self) -> None:
        batch = [self._exited.popleft() for _ in range(min(_DETACH_BATCH, len(self._exited)))]
        if self._exited:
            self._events.call_later(0, self._detach_batch)
        for program in batch:
            self._events.guard(self._detach, program)

    def _detach(self, program: TrappedProgram) -> None:
        self._monitor.detach(program)
        self._kernel.detach(program)
        self._worker.forget_program(program)
        self._published.forget(self._worker, program)
        self._opened.forget(program.number)
        program.close()
        self._idle.programs_changed()


def reserve_files(settings: WorkerSettings) -> None:
    """Create the files that a worker maps, and reserve their disk space, before it starts. Raises OSError."""
    Counters(settings.counters)
    reserve(settings.pending, waiting_calls.RESERVED)
    reserve(settings.ends, INITIAL_SIZE)
    reserve(f"{settings.run_dir}/state/{end_index.FILE_NAME}", end_index.SIZE)


def run(control: socket.socket, settings: WorkerSettings) -> NoReturn:
    """Serve traps until the supervisor closes `control`, or SIGTERM."""
    # SIGTERM is read between calls, because it must not interrupt the handover of a socket (docs/operating.md).
    terminated = signalfd.block_all(signal.SIGTERM)
    priority.raise_priority()  # programs wait for the worker, which competes with busy processes
    loop = WorkerLoop(SupervisorLink(control), settings)
    # The fast path creates no reference cycles, so collect rarely, and skip the objects that exist now.
    gc.freeze()
    gc.set_threshold(100_000, 50, 50)
    loop.run(terminated)
