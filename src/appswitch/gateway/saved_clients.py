"""Saves the outside clients of published UDP ports, so that their conversations survive a restart of the gateway.

A client's instance is saved as a pin. Its address is saved too, because the instance may be the only one that still
sends.
"""

import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from appswitch.gateway.target import Target
from appswitch.relay.recovery.journal import Journal
from appswitch.relay.recovery.pins import Pins, digest

#: The value of a pin: the id of the conversation's instance, and the client's port as the server sees it.
_PIN = struct.Struct("!16sH")


def pin_key(sock: socket.socket, address: Any) -> bytes:
    """Return the key under which the client at `address` of the published port `sock` is saved."""
    return digest(repr((sock.getsockname()[:2], address[:2])).encode())


class SavedClients:
    def __init__(self, max_conversations: int) -> None:
        # Twice the limit, so that the previous gateway process's conversations fit beside this one's.
        self._pins = Pins("state/gateway-pins", 2 * max_conversations)
        self._journal = Journal("state/gateway-clients")
        #: The published ports by their address, until `take_inherited`.
        self._ports: dict[tuple[str, int], tuple[socket.socket, Target]] | None = {}

    def save(self, key: bytes, sock: socket.socket, address: Any, instance: bytes, visible_port: int) -> None:
        self._pins.use(key, _PIN.pack(instance, visible_port))
        with suppress(OSError):  # its published port has been closed
            self._journal.put(key, (sock.getsockname()[:2], address))

    def forget(self, key: bytes) -> None:
        self._pins.remove(key)
        self._journal.remove(key)

    def pinned(self, key: bytes) -> tuple[bytes, int] | None:
        """Return the instance and the visible port that were saved for a client, if any."""
        value = self._pins.get(key)
        return None if value is None else _PIN.unpack(value)

    def on_port_opened(self, sock: socket.socket, target: Target) -> None:
        if self._ports is not None:
            self._ports[sock.getsockname()[:2]] = sock, target

    def take_inherited(self) -> Iterator[tuple[socket.socket, Any, Target]]:
        """Yield the port, address and target of each client of the previous process whose port is open again."""
        ports = self._ports or {}
        self._ports = None
        for key, (published, address, *_) in self._journal.items():
            self._journal.remove(key)
            if published in ports:
                sock, target = ports[published]
                yield sock, address, target

    def hand_over(self) -> None:
        """Leave the saved addresses to the next gateway process."""
        self._journal.close()
