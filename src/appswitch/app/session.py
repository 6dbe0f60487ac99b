"""A command's side of the connection to a runner (see `runner.server`)."""

from __future__ import annotations

import os
import select
import socket
import time
from collections.abc import Callable
from contextlib import closing, suppress

from appswitch.app.logs import Line
from appswitch.app.runner.clients import MAX_MESSAGE
from appswitch.app.state import Record, StateDir
from appswitch.app.status import Status
from appswitch.control import wire
from appswitch.control.errors import SwitchError

_RETRY_INTERVAL, _LOCK_TIMEOUT, _STATUS_TIMEOUT = 0.02, 120.0, 5.0


class Session:
    """`on_lines` gets a part's key and its lines. The other attributes are those of the last status.

    `is_closed`: the runner has exited; it was killed unless `has_ended`.
    """

    def __init__(self, state: StateDir, sock: socket.socket, on_lines: Callable[[str, list[Line]], None]) -> None:
        self.state, self._sock, self._on_lines = state, sock, on_lines
        self._incoming = wire.Incoming(MAX_MESSAGE)
        self._sent = self._answered = 0
        self.rows: list[Status] = []
        self.file = self.warning = ""
        self.survivors: list[int] = []
        self.is_distributed = self.is_kept = self.is_ending = self.has_ended = self.is_closed = False

    def send(self, op: str, **fields: object) -> None:
        """May be called from a signal handler."""
        self._sent += 1
        with suppress(OSError):  # `wait` finds the connection closed
            wire.send(self._sock, {"op": op, **fields}, limit=MAX_MESSAGE)

    def wait(self, is_done: Callable[[], bool] = lambda: False, timeout: float | None = None) -> bool:
        """Handle events until all requests are answered and `is_done`, or the runner exits. False after `timeout`."""
        deadline = None if timeout is None else time.monotonic() + timeout
        while not self.is_closed and not (self._answered >= self._sent and is_done()):
            if whole := self._incoming.take():
                self._handle(whole[0])
                continue
            left = None if deadline is None else deadline - time.monotonic()
            if (left is not None and left <= 0) or not select.select([self._sock], [], [], left)[0]:
                return False
            try:
                self._incoming.receive(self._sock)
            except OSError:
                self._on_closed()
        return True

    def close(self) -> None:
        self._sock.close()

    def _handle(self, event: wire.Message) -> None:
        if event["event"] == "lines":
            self._on_lines(event["key"], [Line(*line) for line in event["lines"]])
        elif event["event"] == "status":
            self.rows = [Status.from_json(row) for row in event["parts"]]
            self.file, self.survivors, self._answered = event["file"], event["survivors"], event["answered"]
            self.is_distributed, self.warning = event["distributed"], event["warning"]
            self.is_kept, self.is_ending, self.has_ended = event["kept"], event["ending"], event["ended"]

    def _on_closed(self) -> None:
        self.is_closed = True
        if not self.has_ended and (record := self.state.read()) and record.ended:  # we were too slow to read it
            self.rows, self.has_ended = list(record.parts), True


def current(state: StateDir, saved: Record) -> tuple[Record, str]:
    """The runner's own status, which may be newer than the saved one, and its warning if it has one."""
    if (sock := state.connect()) is None:
        return saved, ""
    with closing(Session(state, sock, lambda *_: None)) as session:
        session.send("watch")
        session.wait(lambda: True, _STATUS_TIMEOUT)
    if session.file != saved.file:
        return saved, ""
    return saved._replace(distributed=session.is_distributed, parts=session.rows), session.warning


def connect_or_lock(state: StateDir) -> socket.socket | int:
    """A connection to the copy's runner, or the lock if there is none. Raises SwitchError."""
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
