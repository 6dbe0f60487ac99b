"""Drives src/signalled.py, so that a signal arrives at a chosen moment of a call."""

import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from appswitch.linux.arch import NR
from appswitch.linux.process import procfs
from support.program import wait_until
from support.switch import Switch

SOURCES = Path(__file__).with_name("src")
_MAX_SIGNALS = 1000
#: Seconds between ignored signals, which is well below the timeouts of the calls.
_SIGNAL_INTERVAL = 0.02


def workers_of(switch: Switch) -> list[int]:
    return [process["pid"] for process in switch.ask("status")["processes"] if process["role"].startswith("worker")]


def pause(pid: int) -> None:
    os.kill(pid, signal.SIGSTOP)
    wait_until(lambda: "\nState:\tT" in procfs.read_text(f"/proc/{pid}/status"), lambda: "it does not stop")


@contextmanager
def stopped(pid: int) -> Iterator[None]:
    try:
        pause(pid)
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


class Signalled:
    """A running src/signalled.py, under a switch with one worker."""

    def __init__(
        self, switch: Switch, python: str, *options: str, has_sa_restart: bool = False, handles_usr1: bool = False
    ) -> None:
        self._switch = switch
        script = shutil.copy(SOURCES / "signalled.py", switch.work)
        command = [python, "-IS", script, *(["restart"] if has_sa_restart else ["user"] if handles_usr1 else [])]
        self.program = switch.run(command, name="signalled", options=options, stdin=subprocess.PIPE)
        self.pid = self.program.pid
        self._lines = 0

    def call(self, call: str) -> str:
        """Return the result of a call that gets no signal."""
        self.prepare(call)
        self.begin()
        return self.result()

    def signal_before_the_answer(self, call: str, number: int = signal.SIGALRM) -> str:
        """Return the result of a call that gets a signal before the worker has seen it."""
        self.prepare(call)
        with stopped(*workers_of(self._switch)):
            self.begin()
            self.await_blocked()
            self.interrupt(number)
        return self.result()

    def signal_while_waiting(self, call: str) -> str:
        """Return the result of a call that gets a signal when the worker has finished with it."""
        self.prepare(call)
        self.begin()
        self.await_blocked()
        self._switch.check(["true"], status=0)  # this start waits for the same worker
        self.interrupt()
        return self.result()

    def ignored_signals_during(self, call: str) -> str:
        """Return the result of a call that gets SIGCHLD for as long as it lasts."""
        self.prepare(call)
        self.begin()
        for _ in range(_MAX_SIGNALS):
            if self._unread():
                break
            os.kill(self.pid, signal.SIGCHLD)
            time.sleep(_SIGNAL_INTERVAL)
        else:
            raise AssertionError(f"{call} does not time out")
        return self.result()

    def prepare(self, call: str) -> None:
        self._write(call)
        assert self._read() == f"{call} ready"

    def begin(self) -> None:
        self._write("")

    def await_blocked(self) -> None:
        wait_until(lambda: procfs.system_call(self.pid) not in (-1, NR.read, NR.write), lambda: str(self.program))

    def interrupt(self, number: int = signal.SIGALRM) -> None:
        os.kill(self.pid, number)
        wait_until(lambda: not procfs.signal_masks(self.pid).deliverable, lambda: "the signal stays pending")

    def result(self) -> str:
        return self._read().partition(" = ")[2]

    def _write(self, line: str) -> None:
        self.program.stdin.write(f"{line}\n".encode())
        self.program.stdin.flush()

    def _unread(self) -> list[str]:
        return self.program.output().splitlines()[self._lines :]

    def _read(self) -> str:
        line, *_ = wait_until(self._unread, lambda: str(self.program))
        self._lines += 1
        return line
