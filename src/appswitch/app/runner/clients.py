"""A command's connection to the runner. A command that does not read never blocks the parts."""

from __future__ import annotations

import select
import socket
import time
from collections.abc import Callable, Collection
from contextlib import suppress

from appswitch.app.logs import Line
from appswitch.control import wire
from appswitch.linux.event_loop import EventLoop

#: Bytes of a message, and of the output that waits for a command. Further lines are dropped and counted.
MAX_MESSAGE, _MAX_BACKLOG = 256 << 20, 8 << 20
_FLUSH_TIMEOUT = 5.0


class Client:
    """`holds`: the application runs for its sake. `follows`: the parts whose output it gets; None for all.

    `answered`: how many of its requests were carried out.
    """

    def __init__(
        self,
        loop: EventLoop,
        sock: socket.socket,
        on_request: Callable[[Client, wire.Message], None],
        on_close: Callable[[Client], None],
    ) -> None:
        self._loop, self._sock, self._on_request, self._on_close = loop, sock, on_request, on_close
        self._incoming, self._backlog = wire.Incoming(MAX_MESSAGE), bytearray()
        self._status: wire.Message | None = None
        self._sent_status: wire.Message | None = None
        self._dropped = 0
        self.holds, self.answered = False, 0
        self.follows: Collection[str] | None = ()
        sock.setblocking(False)
        loop.watch(sock.fileno(), select.EPOLLIN, self._on_ready)

    def send_lines(self, key: str, lines: list[Line]) -> None:
        if not self.answered or not (lines[0].is_note or self.follows is None or key in self.follows):
            return
        if len(self._backlog) > _MAX_BACKLOG:
            self._dropped += len(lines)
        else:
            self._send({"event": "lines", "key": key, "lines": lines})

    def send_status(self, status: wire.Message) -> None:
        """Only if it has changed. While the backlog is full, only the newest is kept."""
        self._status = status | {"answered": self.answered}
        if self.answered and self._status != self._sent_status and len(self._backlog) <= _MAX_BACKLOG:
            self._sent_status = self._status
            self._send(self._status)

    def finish(self) -> None:
        """Send what is left, as the runner exits."""
        with suppress(OSError):
            self._sock.settimeout(_FLUSH_TIMEOUT)
            self._sock.sendall(self._backlog, socket.MSG_NOSIGNAL)

    def _send(self, message: wire.Message) -> None:
        if not self._backlog:
            self._loop.change(self._sock.fileno(), select.EPOLLIN | select.EPOLLOUT)
        self._backlog += wire.encode(message, MAX_MESSAGE)

    def _on_ready(self, events: int) -> None:
        try:
            if events & select.EPOLLOUT and self._backlog:
                self._write()
            if events & ~select.EPOLLOUT:
                self._incoming.receive(self._sock)
        except BlockingIOError:
            pass
        except (OSError, wire.Malformed):
            self._close()
            return
        try:
            while whole := self._incoming.take():
                self._on_request(self, whole[0])
        except wire.Malformed:
            self._close()

    def _write(self) -> None:
        del self._backlog[: self._sock.send(self._backlog, socket.MSG_NOSIGNAL)]
        if self._backlog:
            return
        self._loop.change(self._sock.fileno(), select.EPOLLIN)
        if self._dropped:
            note = Line(time.time(), "", f"{self._dropped} lines were not shown, because they came too fast", True)
            self._dropped = 0
            self._send({"event": "lines", "key": "", "lines": [note]})
        if self._status is not None:
            self.send_status(self._status | {"answered": self.answered})

    def _close(self) -> None:
        self._loop.forget(self._sock.fileno())
        self._sock.close()
        self._incoming.close()
        self._on_close(self)
