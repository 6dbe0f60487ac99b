"""Schedules the health checks of a worker's programs, and applies drains (`appswitch drain`) to their ports.

A `Mark` is a state with its reason. The service table stores one for each program and cause, such as CHECK or DRAIN.
"""

import logging
import os
import time

from appswitch.control.channel import messages
from appswitch.model.marks import CHECK, DRAIN, Mark
from appswitch.model.options.health import COMMAND, REPORTED, Check, HealthState
from appswitch.model.service import TCP
from appswitch.model.serving.health_cut import CutSchedule, has_alternative
from appswitch.model.states import STARTING, STOPPING, UNHEALTHY, UP
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table.changes import Watcher
from appswitch.trap.health.probes import CommandProbe, ConnectionProbe, ReportProbe
from appswitch.trap.health.queues import QueueSampler
from appswitch.trap.program import TrappedProgram
from appswitch.trap.supervisor_link import SupervisorLink
from appswitch.trap.worker import Worker

log = logging.getLogger("appswitch.worker")

#: Seconds until the first check, and the factor by which the delay grows to the interval. A fast starter is used soon.
_FIRST_DELAY, _GROWTH = 0.1, 1.5


class HealthChecks:
    """Runs one program's checks, one at a time. `runner` is the socket to the process that runs commands, or -1."""

    def __init__(
        self, worker: Worker, supervisor: SupervisorLink, program: TrappedProgram, check: Check, runner: int
    ) -> None:
        self._worker, self._program, self._check, self._runner = worker, program, check, runner
        self._supervisor = supervisor
        self._cuts: CutSchedule | None = None
        self._probe = self._new_probe()
        self._marked = worker.table.marks.of(program.number).get(CHECK)
        self._health = HealthState(self._marked.state if self._marked else STARTING)
        self._delay, self._started_at, self._awaiting_result = _FIRST_DELAY, time.monotonic(), False
        self._timer = worker.events.call_at(self._started_at + self._delay, self._start_check)
        self._mark(self._marked or Mark(STARTING))

    def _new_probe(self) -> CommandProbe | ConnectionProbe | ReportProbe:
        if self._check.kind == COMMAND:
            return CommandProbe(self._worker, self._check, self._runner, self._on_result)
        if self._check.kind == REPORTED:
            return ReportProbe(self._worker, self._runner, self._on_result, self._check_soon)
        return ConnectionProbe(self._worker, self._program, self._check, self._on_result)

    def _check_soon(self) -> None:
        """Bring the next check forward, but not so far that a program could keep this worker busy."""
        self._worker.events.cancel(self._timer)
        self._timer = self._worker.events.call_at(self._started_at + _FIRST_DELAY, self._start_check)

    def close(self) -> None:
        self._worker.events.cancel(self._timer)
        self._probe.stop()
        if self._runner >= 0:
            os.close(self._runner)

    def cancel(self, addresses: ConnectionAddresses) -> bool:
        """Abandon the running check without a result if this is its connection, and return whether it is."""
        if not (
            self._awaiting_result and isinstance(self._probe, ConnectionProbe) and self._probe.addresses == addresses
        ):
            return False
        self._probe.stop()
        self._schedule_next()
        return True

    def _start_check(self) -> None:
        self._probe.stop()
        self._started_at = time.monotonic()
        if self._worker.table.marks.of(self._program.number).get(DRAIN, Mark(UP)).state == STOPPING:
            self._schedule_next()
            return
        self._awaiting_result = True
        self._timer = self._worker.events.call_at(self._started_at + self._check.timeout, self._on_timeout)
        try:
            self._probe.start()
        except OSError as error:  # the worker's own failure says nothing about the program
            if not self._worker.handle_fd_shortage(error):
                log.warning("program %d cannot be checked: %s", self._program.number, error)
            self._schedule_next()

    def _on_timeout(self) -> None:
        self._probe.read()  # the result may be waiting, if this worker is the late one
        self._on_result(f"{self._probe.timeout_reason} within {self._check.timeout:g} s")

    def _on_result(self, failure: str) -> None:
        """Handle a check's result: the reason for its failure, or "" if it passed. Only the first result counts."""
        if not self._awaiting_result:
            return
        previous = self._health
        is_early = previous.state == STARTING and self._delay < self._check.interval
        if not (failure and is_early) or (isinstance(self._probe, ReportProbe) and self._probe.failure):
            self._health = previous.after(self._check, passed=not failure)
        self._schedule_next()
        state, label = self._health.state, f"{self._program.identity.label} (program {self._program.number})"
        if state == UP:
            self._mark(Mark(UP))
        elif failure:
            self._mark(Mark(state, failure))
        if state == UNHEALTHY != previous.state:
            log.warning("%s is unhealthy: %s", label, failure)
        elif previous.state == UNHEALTHY != state:
            log.info("%s is healthy again", label)
        if state != UNHEALTHY:
            self._cuts = None
            self._program.cut_ports.clear()
        elif failure and (delay := self._program.options.health_cut) is not None:
            self._cuts = self._cuts or CutSchedule(time.monotonic() + delay)
            self._cut_if_due(self._cuts)

    def _cut_if_due(self, schedule: CutSchedule) -> None:
        table = self._worker.table
        rows = table.services(self._program.number, TCP)
        ports = {row.port for row in rows if has_alternative(row, table.lookup(row.vip, row.port)[0])}
        self._program.cut_ports &= ports
        if schedule.take(ports, time.monotonic()):
            self._program.cut_ports |= ports
            self._supervisor.send(messages.CutUnhealthy(self._program.number, sorted(ports)))

    def _schedule_next(self) -> None:
        events, interval = self._worker.events, self._check.interval
        self._awaiting_result = False
        self._delay = min(self._delay * _GROWTH, interval) if self._health.state == STARTING else interval
        events.cancel(self._timer)
        self._timer = events.call_at(self._started_at + self._delay, self._start_check)

    def _mark(self, mark: Mark) -> None:
        if mark != self._marked:
            try:
                self._worker.table.marks.put([self._program.number], CHECK, mark)
                self._marked = mark
            except OSError as error:
                self._worker.table_failed(error)


class HealthMonitor:
    def __init__(self, worker: Worker, supervisor: SupervisorLink) -> None:
        self._worker = worker
        self._supervisor = supervisor
        self._queues = QueueSampler(worker)
        self._checks: dict[int, HealthChecks] = {}
        self._drains = Watcher(worker.settings.table, DRAIN)
        worker.events.watch(self._drains.fd, self._on_drain)

    def attach(self, program: TrappedProgram, runner: int) -> None:
        """Start monitoring a program. Takes ownership of `runner`, the socket to its `launch.check_runner`, or -1."""
        self._queues.recover(program)
        self.update_refusing(program.number)
        if (check := program.options.health) is not None:
            self._checks[program.number] = HealthChecks(self._worker, self._supervisor, program, check, runner)

    def detach(self, program: TrappedProgram) -> None:
        if (checks := self._checks.pop(program.number, None)) is not None:
            checks.close()

    def cancel_check(self, number: int, addresses: ConnectionAddresses) -> bool:
        """Abandon a program's running check if this is its connection, and return whether it is."""
        return number in self._checks and self._checks[number].cancel(addresses)

    def _on_drain(self, _: int) -> None:
        """Update the published ports after a drain. A port is shut down while all of its instances are drained."""
        self._drains.clear()
        worker = self._worker
        for program in worker.programs.values():
            self.update_refusing(program.number)
            if program.options.expose or program.container is not None:
                for row in worker.table.services(program.number, TCP):
                    worker.listeners.changed(row)

    def update_refusing(self, number: int) -> None:
        """Make a program's ports refuse other hosts' connections, from the last step of its stop until `undrain`."""
        table, listeners = self._worker.table, self._worker.listeners
        mark = table.marks.of(number).get(DRAIN)
        for row in table.services(number, TCP):
            if (listener := listeners.get(row.cookie)) and not row.own_only:
                listeners.real_ports.set_refusing(listener, bool(mark and mark.refusing))
