"""The states of a worker's instances: what the worker's loop has to do with them."""

from __future__ import annotations

from appswitch.model.service import TCP
from appswitch.model.states import DRAIN
from appswitch.table.changes import Watcher
from appswitch.trap.health.checks import Checks
from appswitch.trap.health.queues import Queues
from appswitch.trap.program import Program
from appswitch.trap.worker import Worker


class Monitor:
    """That of one worker."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._queues = Queues(worker)
        self._checks: dict[int, Checks] = {}
        self._drains = Watcher(worker.settings.table, DRAIN)
        worker.events.watch(self._drains.fd, self._on_drain)

    def attach(self, program: Program, runner: int) -> None:
        """`runner`: the socket to its launch.check_runner, ours from now on; or -1."""
        self._queues.recover(program)
        if program.options.health is not None:
            self._checks[program.number] = Checks(self._worker, program, program.options.health, runner)

    def detach(self, program: Program) -> None:
        if (checks := self._checks.pop(program.number, None)) is not None:
            checks.close()

    def _on_drain(self, _: int) -> None:
        """A published port is shut while all of its instances are drained."""
        self._drains.clear()
        worker = self._worker
        for program in worker.programs.values():
            if program.options.expose or program.engine is not None:
                for row in worker.table.services(program.number, TCP):
                    worker.listeners.changed(row)
