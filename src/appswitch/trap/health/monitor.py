"""The states of a worker's instances: what the worker's loop has to do with them."""

from __future__ import annotations

from appswitch.model.service import TCP
from appswitch.model.states import DRAIN
from appswitch.table.changes import Watcher
from appswitch.trap.health.checks import Checks
from appswitch.trap.health.queues import Queues
from appswitch.trap.program import TrappedProgram
from appswitch.trap.worker import Worker


class Monitor:
    """That of one worker."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._queues = Queues(worker)
        self._checks: dict[int, Checks] = {}
        self._drains = Watcher(worker.settings.table, DRAIN)
        worker.events.watch(self._drains.fd, self._on_drain)

    def attach(self, program: TrappedProgram, runner: int) -> None:
        """`runner`: the socket to its launch.check_runner, ours from now on; or -1."""
        self._queues.recover(program)
        self._follow_stop(program.number)
        if program.options.health is not None:
            self._checks[program.number] = Checks(self._worker, program, program.options.health, runner)

    def detach(self, program: TrappedProgram) -> None:
        if (checks := self._checks.pop(program.number, None)) is not None:
            checks.close()

    def _on_drain(self, _: int) -> None:
        """A published port is shut while all of its instances are drained."""
        self._drains.clear()
        worker = self._worker
        for program in worker.programs.values():
            self._follow_stop(program.number)
            if program.options.expose or program.engine is not None:
                for row in worker.table.services(program.number, TCP):
                    worker.listeners.changed(row)

    def _follow_stop(self, number: int) -> None:
        """A program's real ports refuse from the last step of its stop until `undrain`."""
        table, listeners = self._worker.table, self._worker.listeners
        mark = table.marks.of(number).get(DRAIN)
        for row in table.services(number, TCP):
            if (listener := listeners.get(row.cookie)) and not row.own_only:
                listeners.real_ports.set_refusing(listener, bool(mark and mark.refusing))
