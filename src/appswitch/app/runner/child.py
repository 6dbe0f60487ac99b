"""One process that the runner has started, and its output."""

from __future__ import annotations

import os
import select
import subprocess
import termios
import time
import tty
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack

from appswitch.app import logs
from appswitch.app.process_tree import ProcessTree
from appswitch.linux import program_processes
from appswitch.linux.event_loop import EventLoop
from appswitch.linux.timers import Timer

#: Seconds until an unfinished line, such as a prompt, is shown.
_FLUSH_DELAY = 1.0
_WINDOW = (40, 120)
#: Bounds the reads after an exit, because a leftover process may keep writing.
_MAX_FINAL_READS = 256


class Child:
    """Raises OSError if it cannot be started. `code` is set when the first process exits; negative for a signal.

    Output goes to a pseudo-terminal, or programs would buffer it. With `open_stdin`, input never ends: file watchers
    such as esbuild's exit when it does.
    """

    def __init__(
        self,
        loop: EventLoop,
        argv: Sequence[str],
        folder: str,
        env: Mapping[str, str],
        *,
        open_stdin: bool,
        on_lines: Callable[[list[str]], None],
        on_exit: Callable[[], None],
    ) -> None:
        self._loop, self._on_lines, self._on_exit = loop, on_lines, on_exit
        self._rest, self._flush = b"", Timer(loop, lambda: self._emit(b"", final=True))
        with ExitStack() as undo:
            self._output, writer = _terminal()
            undo.callback(os.close, self._output)
            with open(writer, "wb") as output:
                stdin = subprocess.PIPE if open_stdin else subprocess.DEVNULL
                self._popen = subprocess.Popen(
                    argv, stdin=stdin, stdout=output, stderr=output, cwd=folder, env=env, start_new_session=True
                )
            undo.callback(self._popen.wait)
            undo.callback(self._popen.kill)
            self._pidfd = os.pidfd_open(self._popen.pid)
            undo.pop_all()
        self.pid, self.started = self._popen.pid, time.monotonic()
        self.key = process.key if (process := program_processes.find(self.pid)) else None
        self.tree = ProcessTree(self.pid, is_child=True)
        self.code: int | None = None
        #: Its number in the switch, once that is known.
        self.program: int | None = None
        os.set_blocking(self._output, False)
        loop.watch(self._output, select.EPOLLIN, self._on_readable)
        loop.watch(self._pidfd, select.EPOLLIN, self._on_pidfd)

    def close(self) -> None:
        """Call when its processes are gone. Until now its pid, which names their session, could not be reused."""
        self._drain()
        for fd in (self._output, self._pidfd):
            self._loop.forget(fd)
            os.close(fd)
        if self._popen.stdin is not None:
            self._popen.stdin.close()
        self.tree.close()
        self._popen.poll()

    def _on_pidfd(self, _: int) -> None:
        if status := os.waitid(os.P_PIDFD, self._pidfd, os.WEXITED | os.WNOWAIT | os.WNOHANG):
            self.code = status.si_status if status.si_code == os.CLD_EXITED else -status.si_status
            self._loop.forget(self._pidfd)
            self._drain()
            self._on_exit()

    def _on_readable(self, _: int) -> None:
        self._read()

    def _read(self) -> bool:
        try:
            data = os.read(self._output, 1 << 14)
        except BlockingIOError:
            return False
        except OSError:  # EIO: no process has the terminal open
            data = b""
        if not data:
            self._loop.forget(self._output)
        self._emit(data)
        return bool(data)

    def _drain(self) -> None:
        for _ in range(_MAX_FINAL_READS):
            if not self._read():
                break
        self._emit(b"", final=True)

    def _emit(self, data: bytes, *, final: bool = False) -> None:
        lines, self._rest = logs.split(self._rest + data, final=final)
        if lines or not self._rest:
            self._flush.cancel()
        if self._rest and not self._flush.pending:
            self._flush.start(_FLUSH_DELAY)
        if lines:
            self._on_lines(lines)


def _terminal() -> tuple[int, int]:
    """The ends for reading and writing; those of a pipe where there are no pseudo-terminals."""
    try:
        reader, writer = os.openpty()
    except OSError:
        return os.pipe()
    tty.setraw(writer)
    termios.tcsetwinsize(writer, _WINDOW)
    return reader, writer
