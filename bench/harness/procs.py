"""Runs the benchmarks' child processes so that they never outlive the run, and runs commands with a timeout."""

import ctypes
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from support.modes import MYSELF
from support.program import Program

PR_SET_PDEATHSIG = 1  # prctl(2)
_libc = ctypes.CDLL(None)
_PREFIX = "appswitch-bench-"
_GRACE = 0.3


class Unavailable(Exception):
    """Raised when something cannot be measured. The message gives the reason in one sentence."""


def until[T](probe: Callable[[], T | None], what: str, seconds: float = 10.0, pause: float = 0.01) -> T:
    """Poll `probe` until it returns a true value, and return that. Raises Unavailable, naming `what`, on timeout.

    Unlike the tests' `wait_until`, it keeps its pace, because some benchmarks time the wait.
    """
    deadline = time.monotonic() + seconds
    while True:
        result = probe()
        if result:
            return result
        if time.monotonic() > deadline:
            raise Unavailable(f"{what} did not happen within {seconds:g} s")
        time.sleep(pause)


def brief(text: str) -> str:
    """Return the last non-blank line of a program's error output, for use in a one-sentence message."""
    lines = [line.strip() for line in text.splitlines() if line.strip()]
    return lines[-1] if lines else "it said nothing"


class Procs:
    """Starts the tests' `Program`s, and stops them on exit. Each has a session, so Ctrl-C reaches only this process."""

    def __init__(self) -> None:
        self._live: dict[subprocess.Popen[bytes], Program] = {}

    def __enter__(self) -> Procs:
        return self

    def __exit__(self, *_: object) -> None:
        # Signal all processes first, so that they exit in parallel.
        for program in self._live.values():
            program.signal_group(signal.SIGTERM)
        for proc in reversed([*self._live]):
            self.stop(proc)

    def spawn(
        self,
        argv: Sequence[str],
        *,
        out: Path | None = None,
        err: Path | None = None,
        env: Mapping[str, str] | None = None,
        cpu: int | None = None,
    ) -> subprocess.Popen[bytes]:
        """Start a program with no input. Its output goes to `out` and `err`, or is discarded. `cpu` pins it.

        Raises Unavailable if it cannot be started.
        """
        with (
            open(out or os.devnull, "ab") as stdout,
            open(err or os.devnull, "ab") as stderr,
            tempfile.TemporaryDirectory(prefix=_PREFIX) as unused_folder,
        ):
            program = _start(argv, Path(unused_folder), env, cpu, stdout=stdout, stderr=stderr)
        self._live[program.process] = program
        return program.process

    def stop(self, proc: subprocess.Popen[bytes], grace: float = _GRACE) -> None:
        """Stop a process and its group with SIGTERM, and with SIGKILL after `grace` seconds."""
        if program := self._live.pop(proc, None):
            program.stop(grace)

    def run(
        self,
        argv: Sequence[str],
        *,
        seconds: float = 30.0,
        env: Mapping[str, str] | None = None,
        cpu: int | None = None,
        name: str = "",
    ) -> str:
        """Run a program to completion and return its standard output.

        Raises Unavailable if it fails, cannot be started or takes longer than `seconds`. Messages call the
        program `name`, or by its first two words.
        """
        name = name or " ".join([Path(argv[0]).name, *argv[1:2]])
        with tempfile.TemporaryDirectory(prefix=_PREFIX) as folder:
            program = _start(argv, Path(folder), env, cpu)
            try:
                code = program.wait(seconds)
            except AssertionError:
                raise Unavailable(f"`{name}` took longer than {seconds:g} s") from None
            finally:
                if program.returncode is None:
                    program.stop(_GRACE)
            if code:
                raise Unavailable(f"`{name}` failed ({_describe_exit(code)}): {brief(program.errors())}")
            return program.output()


def _start(argv: Sequence[str], folder: Path, env: Mapping[str, str] | None, cpu: int | None, **popen: Any) -> Program:
    """Start a program whose output goes to files in `folder`, unless `popen` names others. Raises Unavailable."""

    def prepare() -> None:
        # Have the kernel kill the child even if this process gets SIGKILL.
        _libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        if cpu is not None:
            os.sched_setaffinity(0, {cpu})

    popen |= {"process_group": None, "start_new_session": True, "preexec_fn": prepare}
    try:
        return Program(
            argv, directory=folder, label="program", person=MYSELF, env={**os.environ, **(env or {})}, **popen
        )
    except OSError as error:
        raise Unavailable(f"{Path(argv[0]).name} could not be started: {error.strerror}") from error


def _describe_exit(code: int) -> str:
    return f"exit code {code}" if code > 0 else signal.Signals(-code).name
