"""The health checks of one program: when each begins and ends, and what the table says of them."""

from __future__ import annotations

import logging
import os
import time

from appswitch.model.health import COMMAND, Check, Health
from appswitch.model.states import CHECK, DRAIN, STARTING, STOPPING, UNHEALTHY, UP, Mark
from appswitch.trap.health.probes import CommandProbe, ConnectionProbe
from appswitch.trap.program import TrappedProgram
from appswitch.trap.worker import Worker

log = logging.getLogger("appswitch.worker")

#: Seconds until the first check. The pause grows up to the interval, so that a quick program is soon in use.
_FIRST_PAUSE, _GROWTH = 0.1, 1.5


class Checks:
    """They run from now on, one at a time. `runner`: see Monitor.attach."""

    def __init__(self, worker: Worker, program: TrappedProgram, check: Check, runner: int) -> None:
        self._worker, self._program, self._check, self._runner = worker, program, check, runner
        self._probe = (
            CommandProbe(worker, check, runner, self._result)
            if check.kind == COMMAND
            else ConnectionProbe(worker, program, check, self._result)
        )
        self._marked = worker.table.marks.of(program.number).get(CHECK)
        self._health = Health(self._marked.state if self._marked else STARTING)
        self._pause, self._began, self._undecided = _FIRST_PAUSE, time.monotonic(), False
        self._timer = worker.events.call_at(self._began + self._pause, self._begin)
        self._mark(self._marked or Mark(STARTING))

    def close(self) -> None:
        self._worker.events.cancel(self._timer)
        self._probe.end()
        if self._runner >= 0:
            os.close(self._runner)

    def _begin(self) -> None:
        self._probe.end()
        self._began = time.monotonic()
        if self._worker.table.marks.of(self._program.number).get(DRAIN, Mark(UP)).state == STOPPING:
            self._await_next()
            return
        self._undecided = True
        self._timer = self._worker.events.call_at(self._began + self._check.timeout, self._too_late)
        try:
            self._probe.begin()
        except OSError as error:  # our own trouble says nothing of the program
            if not self._worker.handle_fd_shortage(error):
                log.warning("program %d cannot be checked: %s", self._program.number, error)
            self._await_next()

    def _too_late(self) -> None:
        self._probe.read()  # it may be this worker that is late
        self._result(f"{self._probe.missing} within {self._check.timeout:g} s")

    def _result(self, failure: str) -> None:
        """`failure`: "" when it has passed. The first result of each check counts."""
        if not self._undecided:
            return
        before = self._health
        if not (failure and before.state == STARTING and self._pause < self._check.interval):
            self._health = before.after(self._check, passed=not failure)
        self._await_next()
        state, who = self._health.state, f"{self._program.identity.label} (program {self._program.number})"
        if state == UP:
            self._mark(Mark(UP))
        elif failure:
            self._mark(Mark(state, failure))
        if state == UNHEALTHY != before.state:
            log.warning("%s is unhealthy: %s", who, failure)
        elif before.state == UNHEALTHY != state:
            log.info("%s is healthy again", who)

    def _await_next(self) -> None:
        events, interval = self._worker.events, self._check.interval
        self._undecided = False
        self._pause = min(self._pause * _GROWTH, interval) if self._health.state == STARTING else interval
        events.cancel(self._timer)
        self._timer = events.call_at(self._began + self._pause, self._begin)

    def _mark(self, mark: Mark) -> None:
        if mark != self._marked:
            try:
                self._worker.table.marks.put([self._program.number], CHECK, mark)
                self._marked = mark
            except OSError as error:
                self._worker.table_failed(error)
