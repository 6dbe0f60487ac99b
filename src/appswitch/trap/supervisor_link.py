"""A worker's side of the line to its supervisor, which keeps copies of what must survive a worker."""

from __future__ import annotations

import errno
import logging
import os
import select
import socket
from collections import deque

from appswitch.channel import codec, messages
from appswitch.channel.codec import Message
from appswitch.linux.fd_passing import send_with_fds
from appswitch.trap.events import Events

log = logging.getLogger("appswitch.worker")

#: There is room for the message when the supervisor has read others.
_FULL = (errno.EAGAIN, errno.ENOBUFS, errno.ETOOMANYREFS, errno.ENOMEM)


class SupervisorLink:
    """Sending never waits: what a busy supervisor has no room for is sent as soon as it has, in order."""

    def __init__(self, control: socket.socket) -> None:
        self._control = control
        self._events: Events | None = None
        #: What is still to be sent, with copies of its descriptors.
        self._queue: deque[tuple[bytes, list[int]]] = deque()

    def use(self, events: Events) -> None:
        """What tells that there is room."""
        self._events = events

    def fileno(self) -> int:
        return self._control.fileno()

    def receive(self) -> Message:
        return codec.receive(self._control)

    def tell(self, message: Message) -> None:
        data, fds = codec.encode(message)
        if self._queue or not self._send(data, fds):
            self._queue.append((data, [os.dup(fd) for fd in fds]))
            if len(self._queue) == 1:
                self._await_room()

    def keep(self, key: str, number: int, fds: list[int]) -> None:
        """Have copies of these descriptors of program `number` held for the worker after this one."""
        self.tell(messages.Keep(key, fds, number))

    def forget(self, key: str) -> None:
        """Have the copies closed; answered by `Forgotten` when they are."""
        self.tell(messages.Forget(key))

    def _send(self, data: bytes, fds: list[int]) -> bool:
        """False when there is no room now."""
        try:
            send_with_fds(self._control, data, fds, socket.MSG_DONTWAIT)
        except OSError as error:
            if error.errno in _FULL:
                return False
            log.error("cannot reach the supervisor: %s", error)
        return True

    def _await_room(self) -> None:
        assert self._events is not None
        events, line = self._events, os.dup(self._control.fileno())  # the line's own number is watched for its words

        def go_on(_: int) -> None:
            while self._queue and self._send(*self._queue[0]):
                for fd in self._queue.popleft()[1]:
                    os.close(fd)
            if not self._queue:
                events.unwatch(line, handle)
                os.close(line)

        handle = events.watch(line, go_on, select.EPOLLOUT)
