"""Forwards the clients of a listening socket, its standard input, to HOST and PORT. It runs under the switch.

`Network.address` uses it, because a running program cannot be published at another port of the machine than its own.
It imports nothing of AppSwitch.
"""

from __future__ import annotations

import socket
import struct
import sys
import threading
from contextlib import suppress

_CHUNK_SIZE = 1 << 16
#: With this value of SO_LINGER, closing a socket resets its connection.
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)


def main(host: str, port: int) -> None:
    listener = socket.socket(fileno=0)
    while True:
        threading.Thread(target=_forward, args=(listener.accept()[0], (host, port)), daemon=True).start()


def _forward(client: socket.socket, address: tuple[str, int]) -> None:
    with client:
        try:
            server = socket.create_connection(address)
        except OSError:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
            return
        with server:
            replies = threading.Thread(target=_copy, args=(server, client), daemon=True)
            replies.start()
            _copy(client, server)
            replies.join()


def _copy(source: socket.socket, target: socket.socket) -> None:
    """Copy one direction until it ends. After an error, end the other direction too, and pass the reset on."""
    try:
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(_CHUNK_SIZE):
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)
    except OSError:
        for sock in (source, target):
            with suppress(OSError):
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
                sock.shutdown(socket.SHUT_RD)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
