"""The router's non-blocking connection to the supervisor, which carries the messages of control/channel/."""

import asyncio
import logging
import socket
from collections.abc import Callable

from appswitch.control.channel import codec
from appswitch.control.channel.codec import Message

log = logging.getLogger("appswitch.router")


class SupervisorChannel:
    """Queues incoming messages until there is a handler. Calls `on_close` when the supervisor hangs up."""

    def __init__(self, sock: socket.socket, on_close: Callable[[], None]) -> None:
        self._sock = sock
        self._on_close = on_close
        self._queue: list[Message] = []
        self._handle: Callable[[Message], None] = self._queue.append
        asyncio.get_running_loop().add_reader(sock, self._on_readable)

    def set_handler(self, handle: Callable[[Message], None]) -> None:
        """Pass the queued messages, and all future ones, to `handle`."""
        self._handle = handle
        while self._queue:
            handle(self._queue.pop(0))

    def send(self, message: Message) -> None:
        try:
            codec.send(self._sock, message)
        except OSError as error:
            log.error("cannot reach the supervisor: %s", error)

    def _on_readable(self) -> None:
        try:
            message = codec.receive(self._sock)
        except BlockingIOError:
            return
        except EOFError:
            asyncio.get_running_loop().remove_reader(self._sock)
            self._on_close()
            return
        self._handle(message)
