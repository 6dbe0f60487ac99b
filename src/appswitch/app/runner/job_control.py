"""Decides whether a start command gets a terminal, and does for Ctrl-C and Ctrl-Z what the user's shell would do.

Each key goes to the command's terminal, so the command decides what it means. The runner only watches the outcome: an
exit after Ctrl-C is a stop and no failure, and a command that Ctrl-Z has suspended takes the viewer with it.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from appswitch.app import escapes
from appswitch.app.file import start_command
from appswitch.app.runner.clients import CommandConnection
from appswitch.app.runner.console import Console
from appswitch.app.runner.part_process import PartProcess
from appswitch.app.runner.runner import Runner
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer

#: Seconds from a second Ctrl-C to SIGKILL. Jupyter, uvicorn and Compose give that key a meaning of their own.
_KILL_DELAY = 2.0
_INTERRUPT, _SUSPEND = escapes.key_pattern(escapes.CTRL_C), escapes.key_pattern(escapes.CTRL_Z)
_MAX_SIZE = 2000


class JobControl:
    """`shut_down` stops the whole copy with a timeout, as Ctrl-C in a foreground `up` does."""

    def __init__(self, loop: EventLoop, runner: Runner, shut_down: Callable[[float | None], None]) -> None:
        self._loop = loop
        self._runner = runner
        self._inputs = runner.inputs
        self._shut_down = shut_down
        self._console: Console | None = None
        #: The process that was last typed to, and how often Ctrl-C was pressed there since any other key.
        self._receiver: PartProcess | None = None
        self._interrupts = 0
        self._stops_copy = False
        self._has_stopped = False
        self._kill_timer = Timer(loop, self._kill)
        #: The viewer whose last key was Ctrl-Z.
        self._suspender: CommandConnection | None = None

    @property
    def exit_code(self) -> int | None:
        """The exit code of a start command that has ended by itself or by Ctrl-C, as a shell would give it."""
        command = self._inputs.command
        if command is None or command.exit_code is None:
            return None
        if command.was_told_to_stop and not (self._interrupts and command is self._receiver):
            return None
        return command.exit_code if command.exit_code >= 0 else 128 - command.exit_code

    def shows_terminal_to(self, client: CommandConnection) -> bool:
        return self._console is not None and client in self._console.viewers and self._inputs.has_terminal

    def on_up(self, client: CommandConnection, request: Mapping[str, Any]) -> None:
        """Choose the input of the processes that an accepted request starts."""
        plan, terminal = self._runner.plan, request.get("terminal")
        if not start_command.is_command(plan.file):
            return
        is_attached = not request.get("linger")
        if not terminal or request.get("for_command") or (is_attached and not terminal["shows_output"]):
            is_restart = request.get("spares_others")
            keeps_process = any(each.child and not each.update for each in self._runner.all_instances())
            if not (is_restart or keeps_process or (self._console and self._console.viewers)):
                self._inputs.console = None
            return
        with suppress(OSError):  # no terminal is available, so the command gets a pipe
            self._console = self._console or Console(self._loop, is_sandboxed=plan.sandbox is not None)
        self._inputs.console = self._console
        if self._console:
            self._console.adopt(_checked(terminal["size"]), terminal["erase_key"])
            if is_attached and terminal["is_foreground"]:
                self._console.attach(client, _checked(terminal["size"]))

    def view(self, client: CommandConnection, size: list[int] | None, *, has_seen_lines: bool) -> None:
        """Attach or resize a viewer, or detach it for None."""
        if self._console and size:
            self._console.attach(client, _checked(size), has_seen_lines=has_seen_lines)
        elif self._console:
            self._console.detach(client)

    def leave(self, client: CommandConnection) -> None:
        """Forget a command that has disconnected. Nobody else would continue what it has suspended."""
        self.view(client, None, has_seen_lines=False)
        if client is self._suspender:
            self.resume()

    def resume(self) -> None:
        self._suspender = None
        if self._inputs.command:
            self._inputs.command.resume()

    def on_keys(self, client: CommandConnection, keys: bytes) -> None:
        if self._console is None or client not in self._console.viewers:
            return
        command = self._inputs.command
        if command is not self._receiver:
            self._receiver, self._interrupts, self._has_stopped = command, 0, False
        if command and command.console and not command.is_closed:
            command.write_input(keys)
        if presses := len(_INTERRUPT.findall(keys)):
            self._on_interrupt(client, presses)
        elif _SUSPEND.search(keys):
            self._suspender = client
        elif not keys.startswith(b"\x1b") and not self._has_stopped:  # a terminal's own reports start like that
            self._suspender, self._interrupts = None, 0
            self._kill_timer.cancel()
            self._console.activate(client)

    def on_child_change(self) -> None:
        """Suspend the viewer whose Ctrl-Z has suspended the command. Call this at each SIGCHLD."""
        command = self._inputs.command
        if self._console and self._suspender and command and command.has_just_stopped():
            self._console.drain()
            self._suspender.send_event("suspend")

    def before_reconcile(self) -> None:
        """Stop a part whose command has exited after Ctrl-C, with all that it has left running."""
        command = self._inputs.command
        has_exited = command is None or command.exit_code is not None
        if self._interrupts and command is self._receiver and has_exited and not self._has_stopped:
            self._stop(None)

    def _on_interrupt(self, client: CommandConnection, presses: int) -> None:
        self._interrupts += presses
        self._stops_copy = client.sustains
        if self._has_stopped or self._interrupts > 2:
            self._kill()
        elif self._interrupts == 2:
            self._kill_timer.start(_KILL_DELAY)
        self._runner.is_dirty = True

    def _kill(self) -> None:
        if self._inputs.command is self._receiver:
            self._stop(0)

    def _stop(self, timeout: float | None) -> None:
        self._has_stopped = True
        self._kill_timer.cancel()
        if self._stops_copy:
            self._shut_down(timeout)
        else:
            self._runner.stop([start_command.PART], timeout)


def _checked(size: list[int]) -> tuple[int, int]:
    rows, columns = (min(max(each, 1), _MAX_SIZE) for each in size)
    return rows, columns
