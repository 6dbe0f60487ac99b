"""One instance of an application's part (an entry of app.toml) in the runner: its state, and its current process."""

import os
import select
import termios
import time
import tty
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import NamedTuple

from appswitch.app import command, status
from appswitch.app.parts.process_tree import ProcessTree
from appswitch.app.parts.readiness import ObservedProgram
from appswitch.app.plan import Part
from appswitch.app.runner.polling import CpuActivity
from appswitch.app.runner.screen import COLUMNS, ROWS, Screen
from appswitch.app.runner.typed_input import MAX_PROMPT, InputCandidate, debugger_prompt, is_prompt
from appswitch.app.sandbox.settings import SandboxSettings
from appswitch.app.status import InstanceStatus
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer
from appswitch.linux.process import program_processes
from appswitch.model.apps.url_names import localhost_url
from appswitch.model.states import FAILING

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


class InstanceUpdate(NamedTuple):
    """What an outdated instance is to be replaced with. Without a `part`, it is to be removed."""

    part: Part | None
    shell: Mapping[str, str]
    sandbox: SandboxSettings | None
    is_forced: bool = False  # its restart was requested although its part was unchanged


@dataclass(slots=True, eq=False)
class PartInstance:
    """One instance of a part, kept across the restarts after its crashes. A deploy replaces it with a new one."""

    part: Part
    number: int  # counts from 1
    shell: Mapping[str, str]  # the variables of the command that has started it
    sandbox: SandboxSettings | None  # as that command has planned it, with the folder of its release
    state: str = status.WAITING
    detail: str = ""
    child: PartProcess | None = None  # set while its process runs and is not being stopped
    activity: CpuActivity | None = None
    failures: int = 0  # consecutive ones
    restart_at: float = 0.0
    slow_start_reported: bool = False
    advice: str = ""  # what was last said about how to end its wait
    opened: dict[int, bool] = field(default_factory=dict)  # of a Procfile: whether each port tried could be opened
    last_lines: tuple[str, ...] = ()
    notices: list[str] = field(default_factory=list)  # from the switch, about the current process
    hints: tuple[str, ...] = ()
    observed: ObservedProgram | None = None  # what the switch last said about its process
    ready_at: float = 0.0  # when it last became ready, or 0
    update: InstanceUpdate | None = None  # set while it is outdated
    is_on_trial: bool = False  # a rolling restart relies on it, and has not finished

    @property
    def is_returning(self) -> bool:
        """Whether it has been ready before, and is about to be started again as it was."""
        return self.ready_at > 0 and self.state in (status.RESTARTING, status.WAITING)

    @property
    def is_in_use(self) -> bool:
        """Whether `app up` keeps it if its part is unchanged."""
        return self.child is not None or self.state == status.DONE or self.is_returning

    @property
    def is_pending(self) -> bool:
        """Whether it may still become ready."""
        return bool(status.unsettled([self.status()], [self.part.key]))

    @property
    def is_healthy(self) -> bool:
        return self.state == status.READY and self.observed is not None and self.observed.health not in FAILING

    @property
    def name(self) -> str:
        return self.part.instance_names[self.number - 1]

    def status(self, stopping: PartProcess | None = None) -> InstanceStatus:
        """Return the instance's status. `stopping` is its previous process, if that is still being stopped."""
        part, child = self.part, self.child or stopping
        ports = [*part.opens, *(port for port, is_open in self.opened.items() if is_open)]
        urls = [localhost_url(part.host, port) for port in dict.fromkeys(ports)] if self.child else []
        detail = "for its previous process to stop" if stopping and self.state == status.WAITING else self.detail
        if self.child and self.child.prompt:
            detail = f"at the prompt {self.child.prompt.strip()}: use `appswitch app attach {part.key}`"
        return InstanceStatus(
            key=part.key,
            name=self.name,
            label=part.label,
            needs=part.needs,
            state=status.STOPPING if stopping and self.state == status.STOPPED else self.state,
            detail=detail,
            pid=child.pid if child else None,
            process=child.key if child else None,
            namespace=child.tree.namespace if child else 0,
            urls=list(map(self.observed.corrected_url, urls)) if self.observed else urls,
            failures=self.failures,
            last_lines=self.last_lines,
            stop_signal=part.stop_signal,
            hints=self.hints,
            stop_timeout=part.stop_timeout,
            is_outdated=self.update is not None,
        )


def _open_terminal() -> tuple[int, int]:
    """Return the reading and the writing descriptor of a pseudo-terminal, or of a pipe if none is available."""
    try:
        reader, writer = os.openpty()
    except OSError:
        return os.pipe()
    tty.setraw(writer)
    termios.tcsetwinsize(writer, (ROWS, COLUMNS))
    return reader, writer
