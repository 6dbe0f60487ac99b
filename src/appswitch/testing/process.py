"""The handle of a program in a private network, which works like `subprocess.Popen`."""

import io
import os
import shlex
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import IO, Any, NamedTuple, Self

from appswitch.control.errors import SwitchError
from appswitch.testing.arguments import check_timeout, signal_number
from appswitch.testing.manager_client import ManagerClient

#: A descriptor, a file, or one of subprocess.PIPE, DEVNULL and STDOUT.
Stream = int | IO[Any] | None

#: Seconds from the stop signal to SIGKILL.
STOP_TIMEOUT = 5.0
_TAIL_LINES, _TAIL_CHARACTERS = 30, 8000


class NotReadyError(SwitchError):
    """A program or an application has not become ready. The message ends with the last lines of its output."""


class ProcessSpec(NamedTuple):
    """What to start. `argv` is the whole command, `args` the user's part of it, and `name` its name under the switch.

    Without a stream, the input is empty and the output goes to a log.
    """

    argv: Sequence[str]
    args: Sequence[str]
    name: str | None
    env: Mapping[str, str]
    cwd: str
    stdin: Stream = None
    stdout: Stream = None
    stderr: Stream = None
    text: bool = False
    stop_signal: int = signal.SIGTERM


class RunningProgram:
    """A program that `Network.start` has started.

    The attributes `args`, `pid`, `returncode`, `stdin`, `stdout` and `stderr` are those of `subprocess.Popen`, and
    `name` is the program's name under the switch. Used as a context manager, the object stops the program at the end of
    the `with` block, whereas `Popen` would wait for it.
    """

    def __init__(self, manager: ManagerClient, spec: ProcessSpec) -> None:
        self.args, self.name = list(spec.args), spec.name
        self.returncode: int | None = None
        self._manager, self._spec = manager, spec
        self._transfers: list[threading.Thread] | None = None
        self._received: dict[str, Any] = {}
        self._final_output: bytes | None = None
        #: Its rows of `services` when it became ready, for the reports of failed tests.
        self._ready_services: Sequence[Mapping[str, Any]] = ()
        with ExitStack() as theirs, ExitStack() as ours:
            log, self._log_path = tempfile.mkstemp(suffix=".log", dir=manager.private)
            theirs.callback(os.close, log)
            connect = partial(_connect, text=spec.text, ours=ours, theirs=theirs)
            self.stdin, stdin = connect(subprocess.DEVNULL if spec.stdin is None else spec.stdin, "wb")
            self.stdout, stdout = connect(log if spec.stdout is None else spec.stdout, "rb")
            merged = stdout if spec.stderr == subprocess.STDOUT else spec.stderr
            self.stderr, stderr = connect(log if merged is None else merged, "rb")
            started = manager.call(
                "spawn", [stdin, stdout, stderr], argv=spec.argv, env=spec.env, cwd=spec.cwd, name=spec.name
            )
            ours.pop_all()
        self._id: int = started[0]
        self.pid: int = started[1]

    def __repr__(self) -> str:
        return f"<RunningProgram {self.name}: {shlex.join(self.args)}, pid {self.pid}, returncode {self.returncode}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def output(self) -> str:
        """The text that the program has written so far to standard output and error, unless you redirected them."""
        return self._output_from(0)

    def _output_from(self, offset: int) -> str:
        data = Path(self._log_path).read_bytes() if self._final_output is None else self._final_output
        return io.TextIOWrapper(io.BytesIO(data[offset:]), errors="replace").read()

    def _output_size(self) -> int:
        return os.path.getsize(self._log_path) if self._final_output is None else len(self._final_output)

    @property
    def _is_stopped(self) -> bool:
        return self._final_output is not None

    def poll(self) -> int | None:
        """Return the exit code, or None if the program is still running."""
        return self._wait(0)

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the program to exit, and return its exit code. Raise `subprocess.TimeoutExpired` on a timeout."""
        if (code := self._wait(timeout)) is None:
            raise subprocess.TimeoutExpired(self.args, timeout or 0)
        return code

    def _wait(self, timeout: float | None) -> int | None:
        if self.returncode is None:
            self.returncode = self._manager.call("wait", child=self._id, timeout=timeout)
        return self.returncode

    def communicate(self, input: str | bytes | None = None, timeout: float | None = None) -> tuple[Any, Any]:
        """Send `input`, wait for the program to exit, and return its standard output and standard error.

        A stream that is not a pipe is returned as None. The method raises `subprocess.TimeoutExpired` on a timeout.
        """
        if self._transfers is None:
            if input is not None and not isinstance(input, str if self._spec.text else bytes):
                raise TypeError("the input must be a str with text=True, and else bytes")
            jobs: list[Callable[[], None]] = [
                partial(self._send, input),
                partial(self._receive, "stdout", self.stdout),
                partial(self._receive, "stderr", self.stderr),
            ]
            self._transfers = [threading.Thread(target=job, daemon=True) for job in jobs]
            for thread in self._transfers:
                thread.start()
        started = now()

        def remaining() -> float | None:
            return None if timeout is None else max(0, started + timeout - now())

        for thread in self._transfers:
            thread.join(remaining())
        if any(thread.is_alive() for thread in self._transfers) or self._wait(remaining()) is None:
            raise subprocess.TimeoutExpired(self.args, timeout or 0)
        return self._received.get("stdout"), self._received.get("stderr")

    def _send(self, data: str | bytes | None) -> None:
        if self.stdin is not None:
            with suppress(BrokenPipeError), self.stdin:
                if data:
                    self.stdin.write(data)

    def _receive(self, key: str, pipe: IO[Any] | None) -> None:
        if pipe is not None:
            with pipe:
                self._received[key] = pipe.read()

    def send_signal(self, sig: int | str) -> None:
        """Send a signal, such as `signal.SIGHUP` or `"HUP"`, to the program's first process."""
        number = signal_number("send_signal", sig)
        if self.returncode is None:
            self._manager.call("signal", child=self._id, number=number)

    def terminate(self) -> None:
        """Send SIGTERM to the program's first process."""
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        """Send SIGKILL to the program's first process."""
        self.send_signal(signal.SIGKILL)

    def stop(self, timeout: float = STOP_TIMEOUT) -> None:
        """End all processes of the program, including those that have become daemons.

        They get the program's stop signal first, and SIGKILL after `timeout` seconds.
        """
        check_timeout(timeout)
        if self._is_stopped:
            return
        self._manager.call("stop", child=self._id, number=self._spec.stop_signal, timeout=timeout)
        self.wait()
        self._final_output = Path(self._log_path).read_bytes()
        os.unlink(self._log_path)
        if self._transfers is None:  # otherwise those close the pipes
            for pipe in filter(None, (self.stdin, self.stdout, self.stderr)):
                with suppress(BrokenPipeError):
                    pipe.close()


def _connect(
    stream: int | IO[Any], mode: str, *, text: bool, ours: ExitStack, theirs: ExitStack
) -> tuple[IO[Any] | None, int]:
    """Return our end of a pipe if one is wanted, and the program's descriptor. The stacks close each side's ends."""
    if stream == subprocess.DEVNULL:
        return None, theirs.enter_context(open(os.devnull, "r+b", buffering=0)).fileno()
    if stream != subprocess.PIPE:
        return None, stream if isinstance(stream, int) else stream.fileno()
    reader, writer = os.pipe()
    own_end, their_end = (reader, writer) if mode == "rb" else (writer, reader)
    theirs.callback(os.close, their_end)
    pipe = ours.enter_context(os.fdopen(own_end, mode))
    return (io.TextIOWrapper(pipe, errors="replace", write_through=True) if text else pipe), their_end


def tail(output: str) -> str:
    """Return the end of a program's output, for a message."""
    return "\n".join(output[-_TAIL_CHARACTERS:].splitlines()[-_TAIL_LINES:]) or "(no output)"


def now() -> float:
    """Return monotonic seconds. Libraries that freeze the time for tests replace `time.monotonic`, but not this."""
    return time.clock_gettime(time.CLOCK_MONOTONIC)
