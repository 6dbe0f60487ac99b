"""A process that a runner has started, with its input and its output."""

import os
import select
import termios
import time
import tty
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack

from appswitch.app import command
from appswitch.app.parts.process_tree import ProcessTree
from appswitch.app.runner.screen import COLUMNS, ROWS, Screen
from appswitch.app.runner.typed_input import MAX_PROMPT, InputCandidate, debugger_prompt, is_prompt
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer
from appswitch.linux.process import program_processes

#: Seconds until an unfinished line, such as a prompt, is reported, and the same for a process that is being typed to.
_FLUSH_DELAY, _PROMPT_DELAY = 1.0, 0.1
#: Limits the reads after an exit, because a leftover process may keep writing.
_MAX_FINAL_READS = 256
#: The type of the pseudo-terminal if the environment has none, as at boot. Programs that use curses exit without one.
_DEFAULT_TERM = "xterm"


class PartProcess:
    """A started `appswitch` command with these `arguments`. The constructor raises OSError if it cannot be started.

    `exit_code` is set when the process exits, and is negative for a signal. Output goes to a pseudo-terminal, because
    programs buffer it otherwise. `stdin` is as for Popen. A server's is an open pipe: file watchers such as esbuild's
    exit at EOF, and with a terminal, programs would ask questions that nobody may see.
    `on_change` is called when the process exits, and when it reaches a debugger's prompt.
    """

    def __init__(
        self,
        loop: EventLoop,
        arguments: Sequence[str],
        folder: str,
        env: Mapping[str, str],
        *,
        stdin: int,
        on_lines: Callable[[list[str]], None],
        on_change: Callable[[], None],
    ) -> None:
        self._loop, self._on_lines, self._on_change, self.env = loop, on_lines, on_change, env
        self.screen, self._flush_timer = Screen(), Timer(loop, self._flush)
        with ExitStack() as undo:
            self._output_fd, writer = _open_terminal()
            undo.callback(os.close, self._output_fd)
            with open(writer, "wb") as output:
                self._popen = command.start(arguments, folder, {"TERM": _DEFAULT_TERM, **env}, stdin, output)
            undo.callback(self._popen.wait)
            undo.callback(self._popen.kill)
            self._pidfd = os.pidfd_open(self._popen.pid)
            undo.pop_all()
        self.pid, self.started_at = self._popen.pid, time.monotonic()
        self.key = process.key if (process := program_processes.find(self.pid)) else None
        self.tree = ProcessTree(self.pid, is_child=True)
        self.exit_code: int | None = None
        self.exited_at = 0.0
        #: The program's number in the switch, once it is known.
        self.program: int | None = None
        #: The output since the last newline, and the time of the last output.
        self.unfinished, self.wrote_at = b"", 0.0
        #: A debugger's prompt that has had no input yet, and its Unix time. Other threads may have written since.
        self.prompt, self.prompted_at = "", 0.0
        self._prompt_wrote_at = 0.0
        self._has_had_input = False
        os.set_blocking(self._output_fd, False)
        loop.watch(self._output_fd, select.EPOLLIN, lambda _: self._read())
        loop.watch(self._pidfd, select.EPOLLIN, self._on_pidfd)

    @property
    def takes_input(self) -> bool:
        return self._popen.stdin is not None and not self._popen.stdin.closed

    def as_candidate(self, key: str) -> InputCandidate:
        """Describe the process, which belongs to the part `key`, as a possible receiver of input."""
        if self.prompt:
            return InputCandidate(key, self.prompt.encode(), self._prompt_wrote_at)
        return InputCandidate(key, self.unfinished, self.wrote_at)

    def write_input(self, data: bytes) -> bool:
        """Write a line to stdin without blocking. Return False if the process has closed it, or lets it fill up."""
        assert self._popen.stdin is not None
        self._has_had_input, self.prompt = True, ""
        try:
            os.set_blocking(fd := self._popen.stdin.fileno(), False)
            return os.write(fd, data) == len(data)
        except OSError:
            return False

    def leave_prompt(self) -> None:
        """Close stdin if the process may be at a breakpoint, where it would not finish a graceful stop."""
        if self._popen.stdin is not None and (self._has_had_input or self.prompt or is_prompt(self.unfinished)):
            self._popen.stdin.close()

    def close(self) -> None:
        """Reap the process. Call this once its descendants are gone, so that their session ID is not reused earlier."""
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
            self.exited_at = time.monotonic()
            self._loop.forget(self._pidfd)
            self._drain()
            self._on_change()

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
        self.unfinished = (self.unfinished + data)[-MAX_PROMPT:].rpartition(b"\n")[2]
        self.wrote_at = time.monotonic()
        prompt = debugger_prompt(self.unfinished) if data and self.takes_input else ""
        lines = self.screen.feed(data)
        if lines or self.screen.is_animating or not self.screen.has_unreported_text:
            self._flush_timer.cancel()
        if self.screen.has_unreported_text and not self._flush_timer.pending:
            is_awaited = prompt or (self._has_had_input and is_prompt(self.unfinished))
            self._flush_timer.start(_PROMPT_DELAY if is_awaited else _FLUSH_DELAY)
        if lines:
            self._on_lines(lines)
        if prompt:
            self.prompt, self.prompted_at, self._prompt_wrote_at = prompt, time.time(), self.wrote_at
            self._on_change()
        return bool(data)

    def _drain(self) -> None:
        for _ in range(_MAX_FINAL_READS):
            if not self._read():
                break
        self._flush()

    def _flush(self) -> None:
        self._flush_timer.cancel()
        if lines := self.screen.flush():
            self._on_lines(lines)


def _open_terminal() -> tuple[int, int]:
    """Return the reading and the writing descriptor of a pseudo-terminal, or of a pipe if none is available."""
    try:
        reader, writer = os.openpty()
    except OSError:
        return os.pipe()
    tty.setraw(writer)
    termios.tcsetwinsize(writer, (ROWS, COLUMNS))
    return reader, writer
