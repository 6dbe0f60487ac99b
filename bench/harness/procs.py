"""Runs the benchmarks' child processes so that they never outlive the run, and runs commands with a timeout."""

from __future__ import annotations

import ctypes
import os
import select
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import TypeVar

PR_SET_PDEATHSIG = 1  # prctl(2)
_libc = ctypes.CDLL(None)

T = TypeVar("T")


class Unavailable(Exception):
    """Raised when something cannot be measured. The message gives the reason in one sentence."""


def until(probe: Callable[[], T | None], what: str, seconds: float = 10.0, pause: float = 0.01) -> T:
    """Poll `probe` until it returns a true value, and return that. Raises Unavailable, naming `what`, on timeout."""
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


@dataclass
class Procs:
    """Starts processes and stops them all on exit. Each has its own session, so Ctrl-C reaches only this process."""

    _live: list[subprocess.Popen[bytes]] = field(default_factory=list)

    def __enter__(self) -> Procs:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, trace: TracebackType | None
    ) -> None:
        # Signal all processes first, so that they exit in parallel.
        for proc in self._live:
            _signal_group(proc, signal.SIGTERM)
        for proc in reversed(self._live[:]):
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

        def prepare() -> None:
            # Have the kernel kill the child even if this process gets SIGKILL.
            _libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
            if cpu is not None:
                os.sched_setaffinity(0, {cpu})

        with (
            open(out or os.devnull, "ab") as stdout,
            open(err or os.devnull, "ab") as stderr,
        ):
            try:
                proc = subprocess.Popen(
                    argv,
                    stdin=subprocess.DEVNULL,
                    stdout=stdout,
                    stderr=stderr,
                    env={**os.environ, **(env or {})},
                    start_new_session=True,
                    preexec_fn=prepare,
                )
            except OSError as error:
                raise Unavailable(f"{Path(argv[0]).name} could not be started: {error.strerror}") from error
        self._live.append(proc)
        return proc

    def stop(self, proc: subprocess.Popen[bytes], grace: float = 0.3) -> None:
        """Stop a process and its group with SIGTERM, and with SIGKILL after `grace` seconds."""
        _signal_group(proc, signal.SIGTERM)
        try:
            proc.wait(grace)
        except subprocess.TimeoutExpired:
            _signal_group(proc, signal.SIGKILL)
            proc.wait()
        if proc in self._live:
            self._live.remove(proc)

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
        # Use files, because a background child that kept a pipe open would block the read forever.
        with tempfile.TemporaryDirectory(prefix="appswitch-bench-") as folder:
            out, err = Path(folder, "out"), Path(folder, "err")
            proc = self.spawn(argv, out=out, err=err, env=env, cpu=cpu)
            try:
                code = _wait(proc, seconds)
            except subprocess.TimeoutExpired:
                raise Unavailable(f"`{name}` took longer than {seconds:g} s") from None
            finally:
                self.stop(proc)
            if code:
                raise Unavailable(f"`{name}` failed ({_describe_exit(code)}): {brief(err.read_text(errors='replace'))}")
            return out.read_text(errors="replace")


def _wait(proc: subprocess.Popen[bytes], seconds: float) -> int:
    """Wait like `proc.wait`, but on a pidfd. `proc.wait` polls every 50 ms, which would count as idle time."""
    pidfd = os.pidfd_open(proc.pid)
    try:
        ended = select.select([pidfd], [], [], seconds)[0]
    finally:
        os.close(pidfd)
    return proc.wait(seconds if ended else 0)  # a tracer must reap a traced process first


def _describe_exit(code: int) -> str:
    return f"exit code {code}" if code > 0 else signal.Signals(-code).name


def _signal_group(proc: subprocess.Popen[bytes], number: int) -> None:
    # Signal only while the leader is unreaped, because afterwards its pid may be reused.
    if proc.poll() is None:
        try:
            os.killpg(proc.pid, number)
        except ProcessLookupError:
            pass
