"""Runs checks and records their results."""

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
from .results import UNFINISHED, Result, ResultFolder, judge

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
    code: revision.Revision
    started: float


class Runner:
    """Each reaper inherits `lock_fd`, so the next run cannot start before the processes of this one have ended."""

    def __init__(self, checkout: Path, folder: ResultFolder, lock_fd: int) -> None:
        self._checkout = checkout
        self._folder = folder
        self._lock_fd = lock_fd
        self._runs: dict[int, _Run] = {}

    def run(self, checks: Sequence[Check], jobs: int) -> None:
        """Run all checks, also after a failure. On KeyboardInterrupt, stop those that are running."""
        try:
            for check in checks:
                while not may_start(check, [run.check for run in self._runs.values()], jobs):
                    self._finish_one()
                self._start(check)
            while self._runs:
                self._finish_one()
        except KeyboardInterrupt:
            self._stop_all()
            raise

    def _start(self, check: Check) -> None:
        code = revision.current(self._checkout)
        self._folder.save(check.name, Result(UNFINISHED, code.commit, code.digest(check)))
        with self._folder.log(check.name).open("w") as log:
            print(f"{shlex.join(check.command)}  # at {code.commit}", file=log, flush=True)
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
        self._runs[reaper.pid] = _Run(check, reaper, code, time.monotonic())
        _report(check, "started")

    def _finish_one(self) -> None:
        exited = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)
        assert exited is not None
        run = self._runs.pop(exited.si_pid)
        run.reaper.communicate()
        seconds = round(time.monotonic() - run.started)
        outcome = judge(run.reaper.returncode, self._folder.log(run.check.name).read_text(errors="replace"))
        now = revision.current(self._checkout)
        is_unchanged = now.inputs(run.check) == run.code.inputs(run.check)
        digest = now.digest(run.check) if is_unchanged else None
        self._folder.save(run.check.name, Result(outcome, run.code.commit, digest, seconds))
        _report(run.check, outcome if is_unchanged else f"{outcome}, but the code changed meanwhile")

    def _stop_all(self) -> None:
        for run in self._runs.values():
            assert run.reaper.stdin is not None
            run.reaper.stdin.close()
            _report(run.check, "stopping")
        for run in self._runs.values():
            run.reaper.wait()


def _report(check: Check, event: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} {check.name}: {event}", flush=True)
