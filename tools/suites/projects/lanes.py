"""Runs a suite in a lane: natively, or with certain options of `appswitch run`."""

import itertools
import threading
from collections.abc import Sequence

from support.modes import MYSELF
from support.switch import Switch

from ..lanes import NATIVE, Runs
from ..outcomes import ABSENT, Outcome
from .catalog import SUITES, Suite

LANES = {
    "seccomp": ("--generator", "seccomp"),
    "tcp": ("--generator", "seccomp", "--transport", "tcp"),
    "unix": ("--generator", "seccomp", "--transport", "unix"),
    "ptrace": ("--generator", "ptrace"),
    "kernel": ("--generator", "kernel"),
}


class LaneHost:
    """Runs the tests of one lane on a host of its own, so that lanes do not compete for fixed ports."""

    def __init__(self, lane: str, host: Switch, runs: Runs) -> None:
        self._lane = lane
        self._host = host
        self._runs = runs
        self._count = itertools.count()
        self._turns = {name: threading.Lock() for name in SUITES}
        if lane != NATIVE:
            host.up()

    def play(self, suite: Suite, tests: Sequence[str]) -> dict[str, Outcome]:
        """Run the tests in one program, and return their outcomes. Runs of one suite take turns."""
        results = self._host.work / f"{next(self._count)}-{suite.name}.jsonl"
        argv = suite.program(tests, results)
        if self._lane != NATIVE:
            argv = self._host.command_line(argv, name=suite.name, options=LANES[self._lane])
        with self._turns[suite.name]:
            outcomes = self._runs.complete(lambda: self._host.start(argv, suite.name, MYSELF), results)
        return {test: outcomes.get(test, ABSENT) for test in tests}
