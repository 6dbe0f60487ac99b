"""One connection from an `appswitch app` command to an application's background process (the *runner*).

Output is queued, so a command that does not read blocks nothing. `server.py` describes the protocol.
"""

import os
import select
import socket
import time
from collections.abc import Callable, Collection
from contextlib import suppress

from appswitch.app.logs import LogLine
from appswitch.control import wire
from appswitch.linux.events.event_loop import EventLoop
from appswitch.util import previous_release

#: Bytes in one message, and of output queued for a command. Lines beyond the backlog are dropped and counted.
MAX_MESSAGE, _MAX_BACKLOG = 256 << 20, 8 << 20
#: The bytes that may be queued for a viewer of a terminal. With more, Ctrl-C would take long to show its effect.
_MAX_VIEWER_BACKLOG = 256 << 10
_FLUSH_TIMEOUT = 5.0
#: Bytes in one request from a sandbox, and the number of requests that it may send without awaiting their answers.
_MAX_SANDBOX_MESSAGE = 1 << 17
_MAX_SANDBOX_REQUESTS = 2


class CommandConnection:
    def __init__(
        self,
        loop: EventLoop,
        sock: socket.socket,
        on_request: Callable[[CommandConnection, wire.Message], None],
        on_close: Callable[[CommandConnection], None],
        *,
        is_sandboxed: bool = False,
    ) -> None:
        self._loop, self.sock, self._on_request, self._on_close = loop, sock, on_request, on_close
        self._is_sandboxed = is_sandboxed
        self._incoming = wire.MessageReader(_MAX_SANDBOX_MESSAGE if is_sandboxed else MAX_MESSAGE)
        self._backlog = bytearray()
        self._status: wire.Message | None = None
        self._sent_status: wire.Message | None = None
        self._dropped = 0
        self.may_control = False  # the command is known not to be confined
        self.sustains = False  # the command keeps the application running
        self.lingers = False  # it sustains a sandbox's runner even if no part is active
        self.detaches = False  # the application stays up if the command is cut off while it sustains it
        self.answered = 0  # the number of its completed requests
        self.follows: Collection[str] | None = ()  # the keys of the parts whose output it receives, or None for all
        self.received_fds: list[int] = []  # those of the request that is being handled, which are closed afterwards
        self.on_drained: Callable[[], None] = lambda: None  # is called when the backlog has been sent
        self._takes_blocks = False  # it expects several lines in one text, which the previous release does not
        sock.setblocking(False)
        loop.watch(sock.fileno(), select.EPOLLIN, self._on_ready)

    def begin_answer(self, request: wire.Message) -> None:
        """Count a request, and note which parts it follows."""
        self.answered += 1
        self._takes_blocks = request.get("release", previous_release.NUMBER) != previous_release.NUMBER
        if isinstance(follows := request.get("follow", self.follows), list | None):
            self.follows = follows

    def send_lines(self, key: str, lines: list[LogLine]) -> None:
        """Send a part's output, if the command follows it. The runner's own messages go to every command."""
        if not self.answered or not (lines[0].is_note or self.follows is None or key in self.follows):
            return
        if len(self._backlog) > _MAX_BACKLOG:
            self._dropped += sum(line.text.count("\n") + 1 for line in lines)
            return
        if not self._takes_blocks:
            lines = [line._replace(text=text) for line in lines for text in line.text.split("\n")]
        self._send({"event": "lines", "key": key, "lines": lines})

    @property
    def is_behind(self) -> bool:
        return len(self._backlog) > _MAX_VIEWER_BACKLOG

    def send_output(self, output: bytes) -> None:
        """Send the output of a terminal as it is, because JSON would take longer than all else that is done with it."""
        if output:
            self._queue(wire.encode_parts(output))

    def send_event(self, name: str) -> None:
        self._send({"event": name})

    def send_status(self, status: wire.Message) -> None:
        """Send the status if it has changed. While the backlog is full, only the newest status is kept."""
        self._status = status | {"answered": self.answered}
        if self.answered and self._status != self._sent_status and len(self._backlog) <= _MAX_BACKLOG:
            self._sent_status = self._status
            self._send(self._status)

    def send_result(self, result: object) -> None:
        self._send({"event": "result", "result": result})

    def refuse(self, reason: str, *, is_busy: bool = False) -> None:
        """Answer a request with an error. With `is_busy`, the command may repeat the request later."""
        if len(self._backlog) <= _MAX_BACKLOG:
            self._send({"event": "refused", "reason": reason, "busy": is_busy})

    def finish(self) -> None:
        """Flush the backlog before the runner exits. This blocks for a limited time."""
        with suppress(OSError):
            self.sock.settimeout(_FLUSH_TIMEOUT)
            self.sock.sendall(self._backlog, socket.MSG_NOSIGNAL)

    def _send(self, message: wire.Message) -> None:
        self._queue(wire.encode(message, MAX_MESSAGE))

    def _queue(self, data: bytes) -> None:
        if not self._backlog:
            self._loop.change(self.sock.fileno(), select.EPOLLIN | select.EPOLLOUT)
        self._backlog += data

    def _on_ready(self, events: int) -> None:
        try:
            if events & select.EPOLLOUT and self._backlog:
                self._write()
            if events & ~select.EPOLLOUT:
                self._incoming.receive(self.sock)
        except BlockingIOError:
            pass
        except OSError, wire.MalformedMessage:
            self._close()
            return
        try:
            for count, (message, fds) in enumerate(iter(self._incoming.take, None), 1):
                self._handle(message, fds, count)
        except wire.MalformedMessage:
            self._close()

    def _handle(self, message: wire.Message, fds: list[int], count: int) -> None:
        """Pass on the request that is the `count`th of one read. Raises MalformedMessage."""
        self.received_fds = fds
        try:
            if self._is_sandboxed and (count > _MAX_SANDBOX_REQUESTS or len(self._backlog) > _MAX_BACKLOG):
                raise wire.MalformedMessage("the command does not await its answers")
            self._on_request(self, message)
        finally:
            while fds:
                os.close(fds.pop())

    def _write(self) -> None:
        del self._backlog[: self.sock.send(self._backlog, socket.MSG_NOSIGNAL)]
        if self._backlog:
            return
        self._loop.change(self.sock.fileno(), select.EPOLLIN)
        if self._dropped:
            note = LogLine(time.time(), "", f"{self._dropped} lines were not shown, because they came too fast", True)
            self._dropped = 0
            self._send({"event": "lines", "key": "", "lines": [note]})
        if self._status is not None:
            self.send_status(self._status)
        self.on_drained()

    def _close(self) -> None:
        self._loop.forget(self.sock.fileno())
        self.sock.close()
        self._incoming.close()
        self._on_close(self)
