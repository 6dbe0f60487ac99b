"""An `appswitch app` command's connection to an application's background process (*runner*). See `runner.server`."""

import os
import select
import socket
import time
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any

from appswitch.app.keyboard import POLL_INTERVAL, Keyboard
from appswitch.app.logs import LogLine
from appswitch.app.parts.process_tree import STOP_TIMEOUT
from appswitch.app.runner.clients import MAX_MESSAGE
from appswitch.app.status import DeployStatus, InstanceStatus, Prompt, RunnerBusy
from appswitch.app.store.state import RunStatus, StateDir
from appswitch.control import paths, wire
from appswitch.control.errors import SwitchError
from appswitch.util import previous_release, release

_RETRY_INTERVAL, _LOCK_TIMEOUT, _STATUS_TIMEOUT = 0.02, 120.0, 5.0
#: A terminal's output is sent by `wire.encode_parts`, which puts a zero byte and a length before it.
_OUTPUT_MARK, _OUTPUT_START = b"\0", 5


class IncompatibleRunner(SwitchError):
    """The runner is of a release with which this one cannot work. It can only be stopped."""

    def __init__(self, state: StateDir | None, number: int) -> None:
        age = "old" if number < release.NUMBER else "new"
        place = "" if state else " outside the sandbox"
        super().__init__(
            f"{state.name if state else 'this application'} was started by a release of AppSwitch that is too {age} "
            f"for this one: restart it{place} with `appswitch app down`, then `appswitch app up`"
        )


class Session:
    """A connection to a runner. `on_lines` is called with a part's key and its output lines.

    `state` is None inside a sandbox, where the copy's directory does not exist. A runner's first status raises
    IncompatibleRunner if its release does not fit, unless the session is `for_stopping`.

    The public attributes hold the last status event. `is_closed` means that the runner has exited; unless `has_ended`
    is also set, it was killed. `is_kept` means that the application stays up after all commands have disconnected.
    """

    def __init__(
        self,
        state: StateDir | None,
        sock: socket.socket,
        on_lines: Callable[[str, list[LogLine]], None],
        *,
        for_stopping: bool = False,
    ) -> None:
        self.state, self._sock, self._on_lines = state, sock, on_lines
        self._for_stopping = for_stopping
        self._incoming = wire.MessageReader(MAX_MESSAGE)
        self._sent = self._answered = 0
        self._results: list[object] = []
        self.rows: list[InstanceStatus] = []
        self.prompts: list[Prompt] = []
        self.file = self.warning = ""
        self.survivors: list[int] = []
        self.is_distributed = self.is_kept = self.is_ending = self.has_ended = self.is_closed = False
        self.is_removing = False  # a part that was removed from the file is still stopping
        self.roots_run_dir: list[int] | None = None  # the device and inode of its switch's directory, if that is root's
        self.deploy = DeployStatus()
        self.sandbox_digest = ""
        self.docker_digest = ""
        self.keyboard: Keyboard | None = None  # is read during `wait`
        self.has_terminal = False  # the start command has one
        self.exit_code: int | None = None  # that of a start command that has ended by itself or by Ctrl-C
        self.on_status: Callable[[], None] = lambda: None
        self._early_output: list[bytes] = []
        self._on_output: Callable[[bytes], None] = self._early_output.append
        self._on_suspend: Callable[[], None] = lambda: None
        self._wake_fd: int | None = None

    def send(self, op: str, **fields: object) -> None:
        """Send a request. This is safe to call from a signal handler."""
        self._sent += 1
        with suppress(OSError):  # `wait` will notice the closed connection
            wire.send(self._sock, {"op": op, "release": release.NUMBER, **fields}, limit=MAX_MESSAGE)

    def send_line(self, line: bytes) -> None:
        self.send("input", text=line.decode("latin-1"))

    def notify(self, op: str, **fields: object) -> None:
        """Send a message about the start command's terminal, if it has one. The runner does not answer."""
        with suppress(OSError):
            if self.has_terminal:
                wire.send(self._sock, {"op": op, **fields}, limit=MAX_MESSAGE)

    def view(self, on_output: Callable[[bytes], None], on_suspend: Callable[[], None]) -> None:
        """Receive the output of the start command's terminal, beginning with any that has arrived already."""
        self._on_output, self._on_suspend = on_output, on_suspend
        self._wake_fd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        while self._early_output:
            on_output(self._early_output.pop(0))

    def wake(self) -> None:
        """Make `wait` prepare the keyboard again. This is safe to call from a signal handler."""
        if self._wake_fd is not None:
            os.eventfd_write(self._wake_fd, 1)

    def send_down(self, keys: list[str] | None, timeout: float | None = None) -> None:
        """Ask for these parts to be stopped, or all for None. Without `timeout`, each part has its own."""
        self.send("down", keys=keys, timeout=STOP_TIMEOUT if timeout is None else timeout, is_default=timeout is None)

    def ask(self, op: str, **fields: object) -> Any:
        """Send a request that has a result, and return that. Raises SwitchError if there is none."""
        self._results.clear()
        self.send(op, **fields)
        self.wait(lambda: bool(self._results))
        if not self._results:
            raise SwitchError("the application is stopping, or too many commands are asking it: try again")
        return self._results.pop()

    def wait(self, is_done: Callable[[], bool] = lambda: False, timeout: float | None = None) -> bool:
        """Handle events until all requests are answered and `is_done()`, or the runner exits. False means a timeout.

        Raises SwitchError if the runner refuses a request.
        """
        deadline = None if timeout is None else time.monotonic() + timeout
        while not self.is_closed and not (self._answered >= self._sent and is_done()):
            if received := self._incoming.take_body():
                self._on_message(received[0])
                continue
            remaining = None if deadline is None else deadline - time.monotonic()
            if remaining is not None and remaining <= 0:
                return False
            if not self._await_data(remaining):
                continue
            try:
                self._incoming.receive(self._sock)
            except OSError:
                self._on_closed()
        return True

    def wait_for_status(self, timeout: float | None) -> bool:
        """Like `wait`, until the next status event."""
        rows = self.rows
        return self.wait(lambda: self.rows is not rows, timeout)

    def close(self) -> None:
        self._sock.close()
        wake_fd, self._wake_fd = self._wake_fd, None
        if wake_fd is not None:
            os.close(wake_fd)

    def _await_data(self, timeout: float | None) -> bool:
        """Return whether the runner has sent something. This may return early, such as after reading the keyboard."""
        if (keyboard := self.keyboard) is None or keyboard.fd is None:
            return bool(select.select([self._sock], [], [], timeout)[0])
        keyboard.prepare()
        fds = [fd for fd in (self._sock.fileno(), self._wake_fd) if fd is not None]
        if keyboard.is_ours:
            fds.append(keyboard.fd)
        else:
            timeout = min(timeout or POLL_INTERVAL, POLL_INTERVAL)
        readable = select.select(fds, [], [], timeout)[0]
        if self._wake_fd is not None and self._wake_fd in readable:
            os.eventfd_read(self._wake_fd)
        if keyboard.fd in readable:
            keyboard.read()
        return self._sock.fileno() in readable

    def _on_message(self, body: bytes) -> None:
        if body.startswith(_OUTPUT_MARK):
            self._on_output(body[_OUTPUT_START:])
        else:
            self._on_event(wire.decode(body))

    def _on_event(self, event: wire.Message) -> None:
        if event["event"] == "lines":
            self._on_lines(event["key"], [LogLine(*line) for line in event["lines"]])
        elif event["event"] == "result":
            self._results.append(event["result"])
        elif event["event"] == "refused":
            raise (RunnerBusy if event.get("busy") else SwitchError)(event["reason"])
        elif event["event"] == "status":
            self._on_status(event)
            self.on_status()
        elif event["event"] == "suspend":
            self._on_suspend()

    def _on_status(self, event: wire.Message) -> None:
        self.rows = [InstanceStatus.from_json(row) for row in event["parts"]]
        self.file, self.survivors, self._answered = event["file"], event["survivors"], event["answered"]
        self.is_distributed, self.warning = event["distributed"], event["warning"]
        self.is_kept, self.is_ending, self.has_ended = event["kept"], event["ending"], event["ended"]
        if not release.is_compatible(number := event.get("release") or previous_release.number_of_runner(event)):
            if self._for_stopping:
                return
            raise IncompatibleRunner(self.state, number)
        self.prompts = [Prompt(*fields) for fields in event["prompts"]]
        self.is_removing, self.roots_run_dir = event["removing"], event["roots_run_dir"]
        self.deploy = DeployStatus.from_json(event["deploy"])
        self.sandbox_digest, self.docker_digest = event["sandbox"], event["docker"]
        event = previous_release.RUNNER_STATUS | event
        self.has_terminal, self.exit_code = event["terminal"], event["exit_code"]

    def _on_closed(self) -> None:
        self.is_closed = True
        if not self.has_ended and self.state and (run := self.state.read()) and run.ended:  # an event was missed
            self.rows, self.has_ended = list(run.parts), True


def trust_runners_switch(state: StateDir) -> None:
    """Let this process, which is under AppSwitch, use a copy's switch if the runner sees that it is root's."""
    if (sock := state.connect()) is None:
        return
    with closing(Session(state, sock, lambda *_: None)) as session, suppress(IncompatibleRunner):
        if wire.peer_credentials(sock)[1] == os.geteuid():
            session.send("watch")
            session.wait(lambda: True, _STATUS_TIMEOUT)
    if session.roots_run_dir:
        paths.trust_as_roots(*session.roots_run_dir)


def current_status(state: StateDir, saved: RunStatus, *, for_stopping: bool = False) -> tuple[RunStatus, str]:
    """Return the runner's live status and its warning, if any. Fall back to `saved` if it does not answer.

    Raises IncompatibleRunner as a `Session` does.
    """
    if (sock := state.connect()) is None:
        return saved, ""
    with closing(Session(state, sock, lambda *_: None, for_stopping=for_stopping)) as session:
        session.send("watch")
        session.wait(lambda: True, _STATUS_TIMEOUT)
    if session.file != saved.file:
        return saved, ""
    return saved._replace(distributed=session.is_distributed, parts=session.rows), session.warning


def connect_or_lock(state: StateDir) -> socket.socket | int:
    """Return a connection to the runner, or the lock's descriptor if none runs. Raises SwitchError on timeout."""
    deadline = time.monotonic() + _LOCK_TIMEOUT
    while time.monotonic() < deadline:
        if (sock := state.connect()) is not None:
            return sock
        if (lock := state.lock()) is not None:
            return lock
        time.sleep(_RETRY_INTERVAL)
    raise SwitchError(
        f"another command is still starting or stopping {state.name}: let it finish, or end the process that has "
        f"{os.path.join(state.path, 'lock')} open"
    )
