"""Runs CPython's test modules as a given user, either natively or under a switch over one of the transports."""

import itertools
import os
import shutil
import subprocess
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from support.modes import Mode, Person
from support.program import Program
from support.switch import Switch

from .modules import PYTHON, Part
from .outcomes import Outcome, read

NATIVE = "natively"
VIP = "10.77.0.1"
TEST_LIMIT = 240.0
"""Seconds that a test may take before it counts as hung; the slowest needs 30 on an idle machine."""
MODULE_LIMIT = 3600.0
ROUNDS = 20
"""The maximum number of times that a module is started, since it is resumed after each test that hangs."""

_RUNNER = Path(__file__).with_name("runner.py")


def are_there() -> bool:
    """Return whether the interpreter and its test suite are installed."""
    if not os.access(PYTHON, os.X_OK):
        return False
    return subprocess.run([PYTHON, "-c", "import test.test_socket"], stderr=subprocess.DEVNULL).returncode == 0


@dataclass(frozen=True)
class Lane:
    """One configuration to test: a user mode, and either `NATIVE` or a value of --transport."""

    mode: Mode
    transport: str

    def __str__(self) -> str:
        return f"{self.mode} {self.transport}"


class Stopped(Exception):
    """The run was cancelled by `Runs.stop`."""


class Runs:
    """Runs the programs that execute tests, from several threads, and can stop all of them."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._running: set[Program] = set()
        self._stopped = False

    def complete(self, start: Callable[[], Program], results: Path) -> dict[str, Outcome]:
        """Start a program until it has written all outcomes to `results`. A test may hang, or kill the process."""
        for _ in range(ROUNDS):
            with self._lock:
                if self._stopped:
                    raise Stopped
                program = start()
                self._running.add(program)
            try:
                program.wait(MODULE_LIMIT)
            finally:
                with self._lock:
                    self._running.discard(program)
                program.stop()
            outcomes, finished = read(results)
            if finished:
                return outcomes
        raise AssertionError(f"{results.stem} came to no end: {program}")

    def stop(self) -> None:
        """Stop the running tests and refuse new ones, so that calls of `complete` in other threads end early."""
        with self._lock:
            self._stopped = True
            running = list(self._running)
        for program in running:
            program.stop()


class Place:
    """A switch in one user mode, which runs test modules natively or under itself. The caller must close it."""

    def __init__(self, mode: Mode, command: Callable[[Person], Path]) -> None:
        self.mode = mode
        self._switch = Switch(mode, command)
        self._runner = self._switch.base / _RUNNER.name
        shutil.copyfile(_RUNNER, self._runner)
        self._runner.chmod(0o644)
        self._count = itertools.count()
        self.runs = Runs()
        self._switch.up()

    def play(self, part: Part, transport: str, limit: float = TEST_LIMIT) -> dict[str, Outcome]:
        """Run the tests and return their outcomes. After a test hangs or kills the process, resume with the next."""
        results = self._switch.work / f"{next(self._count)}-{part.module}.jsonl"
        argv = [PYTHON, str(self._runner), f"test.{part.module}", str(results), str(limit), *part.words]
        return self.runs.complete(lambda: self._start(argv, transport), results)

    def again(self, module: str, tests: Sequence[str], transport: str) -> dict[str, Outcome]:
        """Rerun the given tests of a module."""
        return self.play(Part(module, only=tuple(tests)), transport)

    def close(self) -> None:
        self._switch.close()

    def _start(self, argv: Sequence[str], transport: str) -> Program:
        if transport == NATIVE:
            return self._switch.start(argv, NATIVE, self.mode.program_owner)
        return self._switch.run(argv, ip=VIP, options=("--transport", transport))
