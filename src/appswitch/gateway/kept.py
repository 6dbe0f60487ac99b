"""Sockets of which the supervisor holds copies: clients wait at them while one gateway process follows another."""

from __future__ import annotations

import json
import os
import socket
from contextlib import suppress
from typing import Any


class Kept:
    """`inherited`: what the gateway before this one had, and nobody has taken yet."""

    def __init__(self, control: socket.socket) -> None:
        self._control = control
        self.inherited: dict[str, list[int]] = {}

    def tell(self, message: dict[str, Any], fds: list[int] | None = None) -> None:
        with suppress(OSError):  # the supervisor has died, and this process hears of that
            socket.send_fds(self._control, [json.dumps(message).encode()], fds or [])

    def keep(self, key: str, fds: list[int]) -> None:
        self.tell({"op": "keep", "key": key}, fds)

    def close(self, key: str, sock: socket.socket) -> None:
        """For all who have copies."""
        with sock, suppress(OSError):
            sock.shutdown(socket.SHUT_RDWR)
        self.tell({"op": "forget", "key": key})

    def close_inherited(self) -> None:
        while self.inherited:
            key, (first, *rest) = self.inherited.popitem()
            self.close(key, socket.socket(fileno=first))
            for fd in rest:
                os.close(fd)
