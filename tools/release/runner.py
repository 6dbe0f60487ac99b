"""Runs checks and records their results."""

import math
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from . import revision
from .checks import Check, make_variables
from .results import UNFINISHED, Result, Results, judge

_REAPER = Path(__file__).with_name("reaper.py")
#: Like the Makefile's variables, these would change what a check tests.
_OVERRIDES = (
    "MAKEFLAGS",
    "PYTHONPATH",
    "PYTEST_ADDOPTS",
    "APPSWITCH_WITHOUT",
    "APPSWITCH_WORKERS",
    "DOCKER_DIR",
    "PODMAN_DIR",
)


def may_start(check: Check, running: Sequence[Check], jobs: int) -> bool:
    return not running or (len(running) < jobs and all(each.is_parallel for each in (check, *running)))


def _without_overrides(environment: Mapping[str, str]) -> dict[str, str]:
    dropped = {*_OVERRIDES, *make_variables()} - {"APPSWITCH_TEST_JOBS"}
    return {name: value for name, value in environment.items() if name not in dropped}


@dataclass(frozen=True)
class _Run:
    check: Check
    reaper: subprocess.Popen[bytes]
    commit: str
    modification_times: Mapping[str, int]
    started: float


class Runner:
    """Each reaper inherits `lock_fd`, so the next run cannot start before the processes of this one have ended."""

    def __init__(self, checkout: Path, results: Results, lock_fd: int) -> None:
        self._checkout = checkout
        self._results = results
        self._lock_fd = lock_fd
        self._runs: dict[int, _Run] = {}

    def run(self, checks: Sequence[Check], jobs: int, seconds: float = math.inf) -> list[Check]:
        """Run the checks, also after a failure, and return those for which there was no time.

        A check starts only if its last run would fit into what is left of `seconds`. It then runs to its end.
        On KeyboardInterrupt, the checks that are running are stopped.
        """
        deadline = time.monotonic() + seconds
        postponed = []

        def fits(check: Check) -> bool:
            return time.monotonic() + self._results.last_seconds(check) < deadline

        try:
            for check in checks:
                while fits(check) and not may_start(check, [run.check for run in self._runs.values()], jobs):
                    self._finish_one()
                if fits(check):
                    self._start(check)
                else:
                    postponed.append(check)
            while self._runs:
                self._finish_one()
        except KeyboardInterrupt:
            self._stop_all()
            raise
        return postponed

    def _start(self, check: Check) -> None:
        commit = revision.current(self._checkout)
        modification_times = revision.modification_times(self._checkout)
        self._results.save(check, Result(UNFINISHED, commit, _today(), self._results.last_seconds(check)))
        self._results.log(check).parent.mkdir(parents=True, exist_ok=True)
        with self._results.log(check).open("w") as log:
            print(f"{shlex.join(check.command)}  # at {commit}", file=log, flush=True)
            reaper = subprocess.Popen(
                [sys.executable, _REAPER, *check.command],
                cwd=self._checkout,
                env=_without_overrides(os.environ) | {"PYTHONUNBUFFERED": "1"},
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                pass_fds=[self._lock_fd],
                start_new_session=True,
            )
        self._runs[reaper.pid] = _Run(check, reaper, commit, modification_times, time.monotonic())
        _report(check, "started")

    def _finish_one(self) -> None:
        exited = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)
        assert exited is not None
        run = self._runs.pop(exited.si_pid)
        run.reaper.communicate()
        seconds = round(time.monotonic() - run.started)
        outcome = judge(run.reaper.returncode, self._results.log(run.check).read_text(errors="replace"))
        if revision.modification_times(self._checkout) != run.modification_times:
            outcome += ", but the code changed meanwhile"
        self._results.save(run.check, Result(outcome, run.commit, _today(), seconds))
        _report(run.check, outcome)

    def _stop_all(self) -> None:
        for run in self._runs.values():
            assert run.reaper.stdin is not None
            run.reaper.stdin.close()
            _report(run.check, "stopping")
        for run in self._runs.values():
            run.reaper.wait()


def _today() -> str:
    return time.strftime("%Y-%m-%d")


def _report(check: Check, event: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} {check.name}: {event}", flush=True)
