"""Stores copies of the gateway's sockets with the supervisor, so that ports stay open while the gateway restarts."""

import os
import socket
from contextlib import suppress

from appswitch.control.channel import codec, messages
from appswitch.control.channel.codec import Message
from appswitch.linux.sockets import wrapped


class StoredSockets:
    """The stored sockets, by key. `inherited` has the previous gateway process's descriptors, until claimed."""

    def __init__(self, control: socket.socket) -> None:
        self._control = control
        self.inherited: dict[str, list[int]] = {}

    def send(self, message: Message) -> None:
        with suppress(OSError):  # the supervisor has died; this process is notified separately
            codec.send(self._control, message)

    def store(self, key: str, fds: list[int]) -> None:
        """Have the supervisor hold copies of these descriptors. The first is a socket, of which it gets a wrapper."""
        with wrapped.temporary_wrapper(fds[0]) as wrapper:
            self.send(messages.Keep(key, [wrapper, *fds[1:]]))

    def inherit(self, key: str, fds: list[int]) -> None:
        """Take ownership of descriptors that the previous gateway process has stored."""
        self.inherited[key] = [wrapped.unwrap(fds[0]), *fds[1:]]

    def close(self, key: str, sock: socket.socket) -> None:
        """Shut a socket down for all processes that hold a copy, and have the supervisor drop its copy."""
        with sock, suppress(OSError):
            if sock.type == socket.SOCK_STREAM:  # copies that are still open must not keep the port reserved
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.shutdown(socket.SHUT_RDWR)
        self.send(messages.Forget(key))

    def close_unclaimed(self) -> None:
        while self.inherited:
            key, (first, *rest) = self.inherited.popitem()
            self.close(key, socket.socket(fileno=first))
            for fd in rest:
                os.close(fd)
