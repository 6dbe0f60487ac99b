"""Attaches health checks and queue sampling to a worker's programs, and applies drains to their ports."""

from __future__ import annotations

from appswitch.model.service import TCP
from appswitch.model.states import DRAIN
from appswitch.table.changes import Watcher
from appswitch.trap.health.checks import HealthChecks
from appswitch.trap.health.queues import QueueSampler
from appswitch.trap.program import TrappedProgram
from appswitch.trap.worker import Worker


class HealthMonitor:
    """The health monitor of one worker."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._queues = QueueSampler(worker)
        self._checks: dict[int, HealthChecks] = {}
        self._drains = Watcher(worker.settings.table, DRAIN)
        worker.events.watch(self._drains.fd, self._on_drain)

    def attach(self, program: TrappedProgram, runner: int) -> None:
        """Start monitoring a program. Takes ownership of `runner`, the socket to its `launch.check_runner`, or -1."""
        self._queues.recover(program)
        self._follow_stop(program.number)
        if program.options.health is not None:
            self._checks[program.number] = HealthChecks(self._worker, program, program.options.health, runner)

    def detach(self, program: TrappedProgram) -> None:
        if (checks := self._checks.pop(program.number, None)) is not None:
            checks.close()

    def _on_drain(self, _: int) -> None:
        """Update the published ports after a drain. A port is shut down while all of its instances are drained."""
        self._drains.clear()
        worker = self._worker
        for program in worker.programs.values():
            self._follow_stop(program.number)
            if program.options.expose or program.engine is not None:
                for row in worker.table.services(program.number, TCP):
                    worker.listeners.changed(row)

    def _follow_stop(self, number: int) -> None:
        """Make a program's ports refuse other hosts' connections, from the last step of its stop until `undrain`."""
        table, listeners = self._worker.table, self._worker.listeners
        mark = table.marks.of(number).get(DRAIN)
        for row in table.services(number, TCP):
            if (listener := listeners.get(row.cookie)) and not row.own_only:
                listeners.real_ports.set_refusing(listener, bool(mark and mark.refusing))
