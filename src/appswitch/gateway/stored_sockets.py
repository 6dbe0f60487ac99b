"""Sockets of which the supervisor holds copies: clients wait at them while one gateway process follows another."""

from __future__ import annotations

import os
import socket
from contextlib import suppress

from appswitch.channel import codec, messages
from appswitch.channel.codec import Message


class Kept:
    """`inherited`: what the gateway before this one had, and nobody has taken yet."""

    def __init__(self, control: socket.socket) -> None:
        self._control = control
        self.inherited: dict[str, list[int]] = {}

    def tell(self, message: Message) -> None:
        with suppress(OSError):  # the supervisor has died, and this process hears of that
            codec.send(self._control, message)

    def keep(self, key: str, fds: list[int]) -> None:
        self.tell(messages.Keep(key, fds))

    def close(self, key: str, sock: socket.socket) -> None:
        """For all who have copies."""
        with sock, suppress(OSError):
            if sock.type == socket.SOCK_STREAM:  # copies that are not closed yet must not keep the port reserved
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.shutdown(socket.SHUT_RDWR)
        self.tell(messages.Forget(key))

    def close_inherited(self) -> None:
        while self.inherited:
            key, (first, *rest) = self.inherited.popitem()
            self.close(key, socket.socket(fileno=first))
            for fd in rest:
                os.close(fd)
