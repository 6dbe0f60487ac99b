"""A process that a runner has started, with its input and its output."""

import os
import select
import signal
import termios
import time
import tty
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial

from appswitch.app import command
from appswitch.app.parts.process_tree import ProcessTree
from appswitch.app.runner.console import MAX_FINAL_BATCHES, Console, read_batch
from appswitch.app.runner.screen import COLUMNS, ROWS, Screen
from appswitch.app.runner.typed_input import MAX_PROMPT, InputCandidate, debugger_prompt, is_prompt, question
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer
from appswitch.linux.process import program_processes

#: Seconds until an unfinished line, such as a prompt, is reported, and the same for a process that is being typed to.
_FLUSH_DELAY, _PROMPT_DELAY = 1.0, 0.1
_CTRL_D, _END_OF_INPUT_INTERVAL = b"\x04", 0.25
#: The type of the pseudo-terminal if the environment has none, as at boot. Programs that use curses exit without one.
_DEFAULT_TERM = "xterm"


class PartProcess:
    """A started `appswitch` command with these `arguments`. The constructor raises OSError if it cannot be started.

    `exit_code` is set when the process exits, and is negative for a signal. `stdin` is as for Popen, or else the
    console whose foreground job the process becomes. Output always goes to a pseudo-terminal, because programs buffer
    it otherwise. `on_change` is called when the process exits, and when `prompt` changes.
    """

    def __init__(
        self,
        loop: EventLoop,
        arguments: Sequence[str],
        folder: str,
        env: Mapping[str, str],
        *,
        stdin: int | Console,
        on_lines: Callable[[list[str]], None],
        on_change: Callable[[], None],
        finds_questions: bool = False,
    ) -> None:
        self._loop, self._on_lines, self._on_change, self.env = loop, on_lines, on_change, env
        self.screen, self._flush_timer = Screen(), Timer(loop, self._on_pause)
        self.console = stdin if isinstance(stdin, Console) else None
        self._output_fd: int | None = None
        start = partial(command.start, arguments, folder, {"TERM": _DEFAULT_TERM, **env})
        with ExitStack() as undo:
            if isinstance(stdin, Console):
                stdin.begin(self._on_output)
                undo.callback(stdin.end)
                self._popen = start(stdin.job_fd, stdin.job_fd, stdin.take)
            else:
                self._output_fd, writer = _open_terminal()
                undo.callback(os.close, self._output_fd)
                with open(writer, "wb"):
                    self._popen = start(stdin, writer)
            undo.callback(self._popen.wait)
            undo.callback(self._popen.kill)
            self._pidfd = os.pidfd_open(self._popen.pid)
            undo.pop_all()
        self.pid, self.started_at = self._popen.pid, time.monotonic()
        self.key = process.key if (process := program_processes.find(self.pid)) else None
        self.tree = ProcessTree(self.pid, is_child=True)
        self.exit_code: int | None = None
        self.exited_at = 0.0
        self.is_closed = False
        #: Whether the runner has begun to stop the process before it exited.
        self.was_told_to_stop = False
        #: The program's number in the switch, once it is known.
        self.program: int | None = None
        #: The output since the last newline, and the time of the last output.
        self.unfinished, self.wrote_at = b"", 0.0
        #: A question or a debugger's prompt that has had no input yet, and its Unix time. After a debugger's, other
        #: threads may have written.
        self.prompt, self.prompted_at = "", 0.0
        self._prompt_wrote_at = 0.0
        self._finds_questions, self._is_at_question = finds_questions, False
        self._has_had_input = False
        self._lines_since_input = 0
        self._leave_timer = Timer(loop, self._type_end_of_input)
        if self._output_fd is not None:
            os.set_blocking(self._output_fd, False)
            loop.watch(self._output_fd, select.EPOLLIN, lambda _: self._read())
        loop.watch(self._pidfd, select.EPOLLIN, self._on_pidfd)

    @property
    def takes_input(self) -> bool:
        return self.console is not None or (self._popen.stdin is not None and not self._popen.stdin.closed)

    def as_candidate(self, key: str) -> InputCandidate:
        """Describe the process, which belongs to the part `key`, as a possible receiver of input."""
        if self.prompt:
            return InputCandidate(key, self.prompt.encode(), self._prompt_wrote_at)
        return InputCandidate(key, self.unfinished, self.wrote_at)

    def write_input(self, data: bytes) -> bool:
        """Write to stdin without blocking. Return False if the process has closed it, or lets it fill up."""
        if not data.startswith(b"\x1b"):  # a terminal's own reports start like that
            self._has_had_input, self._lines_since_input = True, 0
            self._set_prompt("")
        if self.console:
            return self.console.write(data)
        assert self._popen.stdin is not None
        try:
            os.set_blocking(fd := self._popen.stdin.fileno(), False)
            return os.write(fd, data) == len(data)
        except OSError:
            return False

    def leave_prompt(self) -> None:
        """Prepare a graceful stop, which the process would not finish while it is suspended or at a breakpoint."""
        self.was_told_to_stop |= self.exit_code is None
        if self.console:
            self.resume()
            self._type_end_of_input()
        elif self._popen.stdin is not None and (self._has_had_input or self.prompt or is_prompt(self.unfinished)):
            self._popen.stdin.close()

    def has_just_stopped(self) -> bool:
        """Return whether a signal has suspended the process since the last call."""
        try:
            return not self.is_closed and bool(os.waitid(os.P_PIDFD, self._pidfd, os.WSTOPPED | os.WNOHANG))
        except ChildProcessError:  # it has exited
            return False

    def resume(self) -> None:
        """Continue the process's group, as `fg` does."""
        if not self.is_closed:
            with suppress(OSError):
                os.killpg(self.pid, signal.SIGCONT)

    def close(self) -> None:
        """Reap the process. Call this once its descendants are gone, so that their session ID is not reused earlier."""
        self._drain()
        if self.console and self.console.on_output == self._on_output:
            self.console.end()
        self.is_closed = True
        self._leave_timer.cancel()
        for fd in (self._output_fd, self._pidfd):
            if fd is not None:
                self._loop.forget(fd)
                os.close(fd)
        if self._popen.stdin is not None:
            self._popen.stdin.close()
        self.tree.close()
        self._popen.poll()

    def _type_end_of_input(self) -> None:
        """Press Ctrl-D for as long as a prompt is shown. Unlike the end of a pipe, that ends only one read."""
        assert self.console is not None
        if self.prompt or is_prompt(self.unfinished):
            self.console.write(_CTRL_D)
        self._leave_timer.start(_END_OF_INPUT_INTERVAL)

    def _on_pidfd(self, _: int) -> None:
        if status := os.waitid(os.P_PIDFD, self._pidfd, os.WEXITED | os.WNOWAIT | os.WNOHANG):
            self.exit_code = status.si_status if status.si_code == os.CLD_EXITED else -status.si_status
            self.exited_at = time.monotonic()
            self._loop.forget(self._pidfd)
            self._drain()
            self._on_change()

    def _read(self) -> bool:
        """Read and report some output. Return whether there was any."""
        assert self._output_fd is not None
        try:
            data = read_batch(self._output_fd)
        except EOFError:
            self._loop.forget(self._output_fd)
            return False
        if data:
            self._on_output(data)
        return bool(data)

    def _on_output(self, data: bytes) -> None:
        self.unfinished = (self.unfinished + data[-MAX_PROMPT:])[-MAX_PROMPT:].rpartition(b"\n")[2]
        self.wrote_at = time.monotonic()
        prompt = debugger_prompt(self.unfinished) if self.takes_input else ""
        if self.console:
            self.screen.size = self.console.size
        lines = self.screen.feed(data)
        if (lines or self.screen.is_animating or not self.screen.has_unreported_text) and not self.screen.is_full:
            self._flush_timer.cancel()
        if (self.screen.has_unreported_text or self._finds_questions) and not self._flush_timer.pending:
            is_awaited = prompt or (self._has_had_input and is_prompt(self.unfinished))
            self._flush_timer.start(_PROMPT_DELAY if is_awaited and not self.screen.is_full else _FLUSH_DELAY)
        self._report(lines)
        if prompt or self._is_at_question:
            self._set_prompt(prompt)

    def _set_prompt(self, prompt: str, *, is_question: bool = False) -> None:
        if prompt or self.prompt:
            self.prompt, self.prompted_at, self._prompt_wrote_at = prompt, time.time(), self.wrote_at
            self._is_at_question = is_question
            self._on_change()

    def _on_pause(self) -> None:
        lines = self.screen.flush()
        if self._finds_questions and not (self.prompt or self.screen.is_full) and self.exit_code is None:
            count = self._lines_since_input + len(lines)
            has_menu = count and self.console and self.console.reads_single_keys
            menu = self.screen.last_lines()[-count:] if has_menu else ()
            self._set_prompt(question(self.unfinished, menu), is_question=True)
        self._report(lines)

    def _drain(self) -> None:
        if self.console:
            self.console.drain()
        for _ in range(0 if self.console else MAX_FINAL_BATCHES):
            if not self._read():
                break
        self._flush_timer.cancel()
        self._report(self.screen.flush())

    def _report(self, lines: list[str]) -> None:
        if lines:
            self._lines_since_input += len(lines)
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
