"""The main loop of a worker process.

It receives the trapped calls of its programs, and passes them to the handlers in `calls`. It also attaches and detaches
programs as the supervisor directs. If the optional C extension (`_core`) is available, that runs the loop and passes
back the calls that it declines. A *generator* delivers a program's calls, by seccomp or ptrace.

Features take part through `extension.WorkerExtension`. What a worker inherits from its predecessor is in `recovery`.
"""

import errno
import gc
import logging
import os
import select
import signal
import socket
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import NoReturn

from appswitch.control.channel import codec, messages, ping
from appswitch.control.channel.shortage import ShortageRecovery
from appswitch.linux.events import signalfd
from appswitch.linux.host import allocator
from appswitch.linux.process import priority
from appswitch.linux.sockets import wrapped
from appswitch.linux.storage import reserve
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.cluster.node import LocalNode
from appswitch.model.options.exposure import PublishedSocket
from appswitch.model.serving.slow_paths import EPOLLS
from appswitch.model.serving.wait_budget import WaitBudget
from appswitch.table import changes
from appswitch.table.connections import end_index
from appswitch.table.connections.ends import INITIAL_SIZE
from appswitch.table.telemetry.counters import Counters
from appswitch.trap import core, core_support
from appswitch.trap.answering import waiting_calls
from appswitch.trap.calls import BY_NUMBER, accept
from appswitch.trap.events import NOBODY
from appswitch.trap.extension import NewExtension, ProgramFeature, needed_by
from appswitch.trap.generators import Generator
from appswitch.trap.generators.ptrace import PtraceGenerator
from appswitch.trap.generators.seccomp import SeccompGenerator
from appswitch.trap.health.monitor import HealthMonitor
from appswitch.trap.idle import IdleReport
from appswitch.trap.inbound import deferred_delivery
from appswitch.trap.inbound.arrivals import Arrivals
from appswitch.trap.inbound.full_listeners import FullListeners
from appswitch.trap.inbound.published_arrivals import PublishedPorts
from appswitch.trap.listeners.queue_export import QueueExport
from appswitch.trap.options import PTRACE, ProgramOptions, WorkerSettings
from appswitch.trap.program import TrappedProgram, caller_key
from appswitch.trap.recovery.restart import Recovery
from appswitch.trap.signals.handler_search import HandlerSearch
from appswitch.trap.signals.parked_calls import ParkedCallWatch
from appswitch.trap.signals.signal_tracer_link import SignalTracerLink
from appswitch.trap.slow_paths import SlowPaths
from appswitch.trap.sockets import Listener
from appswitch.trap.supervisor_link import SupervisorLink
from appswitch.trap.transports import remote
from appswitch.trap.worker import Handler, Worker
lazy from appswitch.trap import _core
lazy from appswitch.trap.tracing.generator import TracingGenerator

log = logging.getLogger("appswitch.worker")

#: Exited programs are detached in batches of this size, a millisecond or two each, so that calls are served in between.
_DETACH_BATCH = 8


def _pause_tracing(program: TrappedProgram, is_paused: bool) -> None:
    if program.handler_watch is not None:
        program.handler_watch.set_paused(is_paused)


def _unknown(_: Worker, program: TrappedProgram, call: Call) -> None:
    """Fail a call of a refused program, or one trapped by a filter that another client of the control socket made."""
    program.answer(call, errno.ENOSYS)


def _suggest_trap(number: int, label: str, path: str) -> None:
    if path == EPOLLS:
        log.warning(
            "program %d (%s) connects slowly, because the switch searches its epolls each time. If it adds its sockets "
            "to an epoll before connect(), run it with --trap-epoll",
            number, label,
        )  # fmt: skip


class ListenerReactions:
    """Implements `worker.Reactions`: connects one worker's events to their handlers."""

    def __init__(self) -> None:
        full_listeners = FullListeners(self._pause_if_full)
        self.arrivals = Arrivals(full_listeners)
        self.published = PublishedPorts(full_listeners)
        self.queue_ready = accept.resume
        self.redirect_deferred = deferred_delivery.redirect
        self.real_port_acceptor = self.arrivals.new_acceptor
        self.row_changed = self.published.changed
        self.on_late_addresses = accept.await_late_addresses
        self.handshake_escalated = remote.take_over
        self.placeholder_escalated = remote.take_over_placeholder

    def _pause_if_full(self, worker: Worker, listener: Listener, is_full: bool) -> None:
        """Pause a full listener's ports, except under `--health-cut`, which can close only connected clients."""
        program = worker.programs.get(listener.row.program)
        should_pause = is_full and not (program is not None and listener.row.port in program.cut_ports)
        self.arrivals.pause_if_full(listener, should_pause)
        self.published.pause_if_full(worker, listener.row, should_pause)


class WorkerLoop:
    """Serves the supervisor's messages and the programs' trapped calls."""

    def __init__(
        self, supervisor: SupervisorLink, settings: WorkerSettings, extensions: Sequence[NewExtension]
    ) -> None:
        self._supervisor = supervisor
        reactions = ListenerReactions()
        self._published = reactions.published
        if core.unavailable_reason() is None:
            reactions.arrivals.on_ready = partial(_core.arrive, reactions.arrivals)
        self._worker = Worker(self._supervisor, settings, reactions)
        self._events = self._worker.events
        self._extensions = [new(self._worker, supervisor) for new in extensions]
        self._worker.listen_delays += [extension.delay_listen for extension in self._extensions]
        self._worker.listener_checks += [extension.is_program_listener for extension in self._extensions]
        self._monitor = HealthMonitor(self._worker, supervisor)
        self._queue_export = QueueExport(self._worker, self._monitor.cancel_check, self._published.retained)
        self._handler_search = HandlerSearch(self._worker, supervisor)
        self._parked_calls = ParkedCallWatch(self._worker.pending, self._set_receiving)
        self._is_receiving = True
        self._idle = IdleReport(self._worker, supervisor)
        self._recovery = Recovery(self._worker, supervisor, reactions.arrivals, self._published, self._extensions)
        #: The programs whose calls the main loop reads itself, by the descriptors of their generators.
        self._by_fd: dict[int, TrappedProgram] = {}
        #: Event handles of the programs that are not in `_by_fd`, by program.
        self._watches: dict[int, int] = {}
        #: Programs that have exited, but are not detached yet.
        self._exited: deque[TrappedProgram] = deque()
        #: The handlers of the programs that do not have the usual ones, by program and system call number.
        self._handlers: dict[int, Mapping[int, Handler]] = {}
        #: Limits on how long the worker waits for each user's tracers.
        self._wait_budgets: dict[int, WaitBudget] = {}

    def _exit(self, status: int = 0) -> NoReturn:
        self._recovery.save()
        os._exit(status)

    def _exit_for_restart(self) -> NoReturn:
        log.warning("the worker restarts to get what it has missed without file descriptors")
        self._exit(os.EX_TEMPFAIL)  # after 0, the supervisor would assume that a user has killed it

    def run(self, terminated: int) -> NoReturn:
        """Serve until the descriptor `terminated` is readable, or the supervisor is gone."""
        self._events.on_shortage = ShortageRecovery(self._events.call_later, log, self._exit_for_restart).schedule
        changes.retry_wakes_with(self._events.call_later)
        self._events.watch(terminated, lambda _: self._exit())
        self._events.watch(self._supervisor.fileno(), self._on_message)
        self._supervisor.send(messages.Alarm([self._events.alarm]))
        self._idle.programs_changed()
        if core.unavailable_reason() is None:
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
        worker = self._worker
        worker.pending.begin(0, program.number)  # receiving blocks if the program takes the call from its own copy
        try:
            call = program.generator.receive()
        except OSError:
            call = None
        if call is None:
            worker.pending.end()
            return
        worker.pending.begin(call.tid, program.number)
        worker.counters.add("traps")
        worker.listeners.sweep_soon()
        program.failed_calls.on_call(call)
        watch = program.handler_watch
        if watch is None or caller_key(call.tid, call.ip) in program.known_callers or not watch.on_new_caller(call):
            self._answer(program, call)
        self._events.send_answers()
        worker.pending.end()

    def _answer(self, program: TrappedProgram, call: Call) -> None:
        handlers = self._handlers.get(program.number, BY_NUMBER)
        self._worker.handle(handlers.get(call.nr, _unknown), program, call)

    # attaching and detaching programs ---------------------------------------------------------------

    def _on_message(self, _: int) -> None:
        try:
            message = self._supervisor.receive()
        except EOFError:  # the supervisor has dismissed this worker, and no other will replace it
            for connect in list(self._worker.background.values()):
                self._events.guard(connect.fail, errno.ECONNREFUSED)
            self._recovery.save_without_successor()
            self._events.send_answers()
            os._exit(0)
        except codec.MissingDescriptors:
            self._worker.handle_fd_shortage(OSError(errno.EMFILE, os.strerror(errno.EMFILE)))
            self._events.on_shortage()
            return
        self._events.owned_by(getattr(message, "number", NOBODY), self._handle)(message)

    def _handle(self, message: codec.Message) -> None:
        match message:
            case messages.Keep(key, fds, number):
                self._recovery.keep(number, key, fds)
            case messages.AttachProgram():
                self._attach(message)
            case messages.AttachSignalTracer(number, link):
                self._attach_signal_tracer(number, link)
            case messages.PauseTracing(number, is_paused) if program := self._worker.programs.get(number):
                _pause_tracing(program, is_paused)
            case messages.ReleaseListener(cookie):
                for extension in self._extensions:
                    extension.release_listener(cookie)
                self._worker.listeners.release(cookie, self._worker.programs)
            case messages.AdoptListener(number, cookie) if program := self._worker.programs.get(number):
                self._adopt_listener(program, cookie)
            case messages.DetachProgram(number):
                self._recovery.discard(number)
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
                for extension in self._extensions:
                    extension.close_ports(number, places)
                self._published.withdraw(self._worker, number, places)
            case messages.HealthPing():
                self._supervisor.send(ping.answer())
            case messages.Synchronize(request):
                self._supervisor.send(messages.Synchronized(request))
            case messages.SetTags(number, tags, request):
                if (program := self._worker.programs.get(number)) is not None:
                    self._worker.retag(program, tags)
                self._supervisor.send(messages.Applied(request))
            case messages.SetAllowList(number, egress_allow, request, host_ports):
                if (program := self._worker.programs.get(number)) is not None:
                    program.set_allow_list(egress_allow, host_ports)
                    self._worker.decisions.forget()
                self._supervisor.send(messages.Applied(request))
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
            case _:
                for extension in self._extensions:
                    extension.on_message(message)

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
        may_gain_by_trap = self._worker.epoll_reader is None and not options.traps_epoll
        on_report = partial(_suggest_trap, message.number, message.identity.label) if may_gain_by_trap else None
        slow_paths = SlowPaths(f"{self._worker.settings.run_dir}/state", message.number, on_report)
        program = TrappedProgram(
            message.number,
            message.identity,
            options,
            generator,
            message.diag,
            message.acceptors,
            self._worker.epoll_reader,
            slow_paths,
        )
        self._worker.flows.reports.open(program.number, message.report)
        program.waits_killably = message.calls is not None
        program.proxy_password = message.proxy_password
        if message.trace is not None:
            program.generator = TracingGenerator(program, self._worker, message.trace)
        if missing := needed_by(message, options) - {extension.provides for extension in self._extensions}:
            self._refuse(program, message, missing)
        else:
            self._admit(program, message)
        self._idle.programs_changed()
        self._watch(program)
        self._supervisor.send(messages.Attached(program.number))
        self._take_over_calls(program)

    def _take_over_calls(self, program: TrappedProgram) -> None:
        """Handle the calls that an earlier worker has received, as if their threads had repeated them."""
        for _ in range(program.generator.take_over()):
            program.failed_calls.forget_last_call()
            self._trap(program)
        program.failed_calls.forget_last_call()

    def _admit(self, program: TrappedProgram, message: messages.AttachProgram) -> None:
        for extension in self._extensions:
            extension.attach(program, message)
            if (handlers := extension.handlers(program)) is not None:
                self._handlers[program.number] = handlers
        self._worker.programs[program.number] = program
        if message.may_change_network:
            self._worker.own_networks.attach(program, has_run=message.again)
        self._recovery.attach(program, again=message.again)
        program.on_touched_evicted = partial(self._worker.counters.add, "tcp_options_evicted")
        if program.options.allows_signal_tracer:
            program.failed_calls.watch(partial(self._on_failed_call, program), self._worker.pending.is_handling)
        if message.signal_tracer is not None:
            self._attach_signal_tracer(program.number, message.signal_tracer)
        self._start_serving(program, message)

    def _refuse(self, program: TrappedProgram, message: messages.AttachProgram, missing: set[ProgramFeature]) -> None:
        """Fail every call of a program that needs a missing feature, because the core would skip its checks."""
        names = " and ".join(sorted(feature.value for feature in missing))
        log.error("program %d is refused: this switch runs without %s", program.number, names)
        self._handlers[program.number] = {}
        self._worker.programs[program.number] = program
        self._recovery.discard(program.number)
        optional = message.runner, message.engine, message.fallback, message.signal_tracer
        for fd in (*message.ports, *message.hooks, *message.tcp_tables, *optional):
            if fd is not None:
                os.close(fd)

    def _attach_signal_tracer(self, number: int, link: int) -> None:
        if (program := self._worker.programs.get(number)) is None:  # it has exited meanwhile
            os.close(link)
            return
        if program.signal_tracer is not None:
            program.signal_tracer.close()
        program.signal_tracer = SignalTracerLink(self._worker, program, link)
        if program.handler_watch is not None:
            program.handler_watch.on_tracer_started()

    def _on_failed_call(self, program: TrappedProgram, tid: int, name: str) -> None:
        self._supervisor.send(messages.CallInterrupted(program.number, tid, name))
        if program.signal_tracer is not None:  # it is selective, or a debugger has had this thread
            program.signal_tracer.attach(tid)

    def _generator(self, options: ProgramOptions, message: messages.AttachProgram) -> Generator:
        if options.generator == PTRACE:
            uid = message.identity.uid
            budget = self._wait_budgets.setdefault(uid, WaitBudget(is_owner=uid == os.geteuid()))
            return PtraceGenerator(message.listener, self._events, budget)
        return SeccompGenerator(message.listener, message.calls)

    def _start_serving(self, program: TrappedProgram, message: messages.AttachProgram) -> None:
        """Start a program's health checks and the search for its signal handlers, and accept on its ports."""
        if program.options.allows_signal_tracer and not program.options.restarts_all_calls:
            self._handler_search.attach(program, message.pid, partial(self._answer, program))
        if message.is_tracing_paused:
            _pause_tracing(program, is_paused=True)
        self._monitor.attach(program, -1 if message.runner is None else message.runner)
        self._open_ports(program, dict(zip(message.places, message.ports, strict=True)))

    def _open_ports(self, program: TrappedProgram, wrappers: dict[PublishedSocket, int]) -> None:
        """Take ownership of ports of the host. Those that no extension takes are the ports of `--expose`."""
        ports = {}
        for endpoint, wrapper in wrappers.items():
            try:
                ports[endpoint] = wrapped.unwrap(wrapper)
            except OSError as error:
                if self._worker.handle_fd_shortage(error):
                    self._events.on_shortage()
                log.error("the published port %s cannot be opened: %s", endpoint, error.strerror)
        for extension in self._extensions:
            extension.open_ports(program, ports)
        for endpoint in [endpoint for endpoint in ports if endpoint.by_host]:
            log.error("port %s is refused: this switch runs without %s", endpoint, ProgramFeature.OPENED_PORTS.value)
            os.close(ports.pop(endpoint))
        self._published.publish(self._worker, program, ports)

    def _adopt_listener(self, program: TrappedProgram, cookie: int) -> None:
        """Serve a listener that the supervisor has moved to a program from its predecessor."""
        self._recovery.adopt_listeners(program, cookie)
        self._monitor.update_refusing(program.number)
        if (listener := self._worker.listeners.get(cookie)) is not None:
            self._worker.listeners.changed(listener.row)

    def _watch(self, program: TrappedProgram) -> None:
        """Start receiving a program's calls. The main loop reads only plain seccomp; others get a callback."""
        fd = program.generator.fd
        is_known_to_core = program.number not in self._handlers or program.is_in_host_network
        if type(program.generator) is SeccompGenerator and is_known_to_core:
            self._by_fd[fd] = program
            self._events.add_listener(fd)
        else:
            self._watches[program.number] = self._events.watch(fd, partial(self._on_generator, program))
        if not self._is_receiving:
            self._set_receiving(False)

    def _set_receiving(self, is_receiving: bool) -> None:
        """Start or stop receiving the calls that only an answer can end. Programs' exits are noticed either way."""
        self._is_receiving = is_receiving
        for program in self._worker.programs.values():
            fd = program.generator.fd
            if program.waits_killably and (fd in self._by_fd or program.number in self._watches):
                self._events.change(fd, self._watches.get(program.number, fd), select.EPOLLIN if is_receiving else 0)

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
            self._events.guard(self._events.owned_by(program.number, self._detach), program)

    def _detach(self, program: TrappedProgram) -> None:
        self._monitor.detach(program)
        self._handler_search.detach(program)
        for extension in self._extensions:
            extension.detach(program)
        self._worker.forget_program(program)
        self._published.forget(self._worker, program)
        self._handlers.pop(program.number, None)
        self._worker.flows.reports.close(program.number)
        program.close()
        self._idle.programs_changed()


def reserve_files(settings: WorkerSettings) -> None:
    """Create the files that a worker maps, and reserve their disk space, before it starts. Raises OSError."""
    Counters(settings.counters)
    reserve(settings.pending, waiting_calls.RESERVED)
    reserve(settings.ends, INITIAL_SIZE)
    reserve(f"{settings.run_dir}/state/{end_index.FILE_NAME}", end_index.SIZE)


def run(control: socket.socket, settings: WorkerSettings, extensions: Sequence[NewExtension]) -> NoReturn:
    """Serve traps until the supervisor closes `control`, or SIGTERM."""
    # SIGTERM is read between calls, because it must not interrupt the handover of a socket (docs/reference/switch.md).
    terminated = signalfd.block_all(signal.SIGTERM)
    priority.raise_priority()  # programs wait for the worker, which competes with busy processes
    loop = WorkerLoop(SupervisorLink(control), settings, extensions)
    # The fast path creates no reference cycles, so collect rarely, and skip the objects that exist now.
    gc.freeze()
    gc.set_threshold(100_000, 50, 50)
    allocator.release_free_memory()
    loop.run(terminated)
