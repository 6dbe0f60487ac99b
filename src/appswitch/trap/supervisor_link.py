"""A worker's connection to the supervisor, which holds copies of the descriptors that must survive a worker."""

import errno
import logging
import os
import select
import socket
from collections import deque

from appswitch.control.channel import codec, messages
from appswitch.control.channel.codec import Message
from appswitch.linux.sockets.fd_passing import send_with_fds
from appswitch.trap.events import Events

log = logging.getLogger("appswitch.worker")

#: These errors are temporary: the message can be sent once the supervisor has read earlier ones.
_FULL = (errno.EAGAIN, errno.ENOBUFS, errno.ETOOMANYREFS, errno.ENOMEM)


class SupervisorLink:
    """Sends and receives messages. Sending never blocks: messages are queued in order while the supervisor is busy."""

    def __init__(self, control: socket.socket) -> None:
        self._control = control
        self._events: Events | None = None  # reports when the socket is writable
        #: The unsent messages, with copies of their descriptors.
        self._queue: deque[tuple[bytes, list[int]]] = deque()

    def set_events(self, events: Events) -> None:
        self._events = events

    def fileno(self) -> int:
        return self._control.fileno()

    def receive(self) -> Message:
        return codec.receive(self._control)

    def send(self, message: Message) -> None:
        data, fds = codec.encode(message)
        if self._queue or not self._try_send(data, fds):
            self._queue.append((data, [os.dup(fd) for fd in fds]))
            if len(self._queue) == 1:
                self._flush_when_writable()

    def store(self, key: str, number: int, fds: list[int]) -> None:
        """Ask the supervisor to hold copies of these descriptors of program `number` for the next worker."""
        self.send(messages.Keep(key, fds, number))

    def forget(self, key: str) -> None:
        """Ask the supervisor to close the copies. It replies with `Forgotten` when it has."""
        self.send(messages.Forget(key))

    def _try_send(self, data: bytes, fds: list[int]) -> bool:
        """Try to send a message. Returns False if the socket's buffer is full."""
        try:
            send_with_fds(self._control, data, fds, socket.MSG_DONTWAIT)
        except OSError as error:
            if error.errno in _FULL:
                return False
            log.error("cannot reach the supervisor: %s", error)
        return True

    def _flush_when_writable(self) -> None:
        assert self._events is not None
        # The original descriptor is already watched for reading.
        events, fd_copy = self._events, os.dup(self._control.fileno())

        def flush(_: int) -> None:
            while self._queue and self._try_send(*self._queue[0]):
                for fd in self._queue.popleft()[1]:
                    os.close(fd)
            if not self._queue:
                events.unwatch(fd_copy, handle)
                os.close(fd_copy)

        handle = events.watch(fd_copy, flush, select.EPOLLOUT)
