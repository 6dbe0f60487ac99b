"""Starts one process for an application's runner, and reports its output and its exit."""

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

#: Seconds until an unfinished line, such as a prompt, is reported.
_FLUSH_DELAY = 1.0
_TERMINAL_SIZE = (40, 120)
#: Limits the reads after an exit, because a leftover process may keep writing.
_MAX_FINAL_READS = 256


class PartProcess:
    """A started process. The constructor raises OSError if it cannot be started.

    `exit_code` is set when the process exits, and is negative for a signal. Output goes to a pseudo-terminal, because
    programs buffer it otherwise. With `open_stdin`, stdin stays open: file watchers such as esbuild's exit at EOF.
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
        self._partial_line, self._flush_timer = b"", Timer(loop, lambda: self._emit(b"", final=True))
        with ExitStack() as undo:
            self._output_fd, writer = _open_terminal()
            undo.callback(os.close, self._output_fd)
            with open(writer, "wb") as output:
                stdin = subprocess.PIPE if open_stdin else subprocess.DEVNULL
                self._popen = subprocess.Popen(
                    argv, stdin=stdin, stdout=output, stderr=output, cwd=folder, env=env, start_new_session=True
                )
            undo.callback(self._popen.wait)
            undo.callback(self._popen.kill)
            self._pidfd = os.pidfd_open(self._popen.pid)
            undo.pop_all()
        self.pid, self.started_at = self._popen.pid, time.monotonic()
        self.key = process.key if (process := program_processes.find(self.pid)) else None
        self.tree = ProcessTree(self.pid, is_child=True)
        self.exit_code: int | None = None
        #: The program's number in the switch, once it is known.
        self.program: int | None = None
        os.set_blocking(self._output_fd, False)
        loop.watch(self._output_fd, select.EPOLLIN, self._on_readable)
        loop.watch(self._pidfd, select.EPOLLIN, self._on_pidfd)

    def close(self) -> None:
        """Reap the process. Call this after all descendants are gone: until then its pid, their session ID, stays
        reserved.
        """
        self._drain()
        for fd in (self._output_fd, self._pidfd):
            self._loop.forget(fd)
            os.close(fd)
        if self._popen.stdin is not None:
            self._popen.stdin.close()
        self.tree.close()
        self._popen.poll()

    def _on_pidfd(self, _: int) -> None:
        if status := os.waitid(os.P_PIDFD, self._pidfd, os.WEXITED | os.WNOWAIT | os.WNOHANG):
            self.exit_code = status.si_status if status.si_code == os.CLD_EXITED else -status.si_status
            self._loop.forget(self._pidfd)
            self._drain()
            self._on_exit()

    def _on_readable(self, _: int) -> None:
        self._read()

    def _read(self) -> bool:
        """Read and report some output. Return whether there was any."""
        try:
            data = os.read(self._output_fd, 1 << 14)
        except BlockingIOError:
            return False
        except OSError:  # EIO: no process has the terminal open
            data = b""
        if not data:
            self._loop.forget(self._output_fd)
        self._emit(data)
        return bool(data)

    def _drain(self) -> None:
        for _ in range(_MAX_FINAL_READS):
            if not self._read():
                break
        self._emit(b"", final=True)

    def _emit(self, data: bytes, *, final: bool = False) -> None:
        lines, self._partial_line = logs.split(self._partial_line + data, final=final)
        if lines or not self._partial_line:
            self._flush_timer.cancel()
        if self._partial_line and not self._flush_timer.pending:
            self._flush_timer.start(_FLUSH_DELAY)
        if lines:
            self._on_lines(lines)


def _open_terminal() -> tuple[int, int]:
    """Return the reading and the writing descriptor of a pseudo-terminal, or of a pipe if none is available."""
    try:
        reader, writer = os.openpty()
    except OSError:
        return os.pipe()
    tty.setraw(writer)
    termios.tcsetwinsize(writer, _TERMINAL_SIZE)
    return reader, writer
