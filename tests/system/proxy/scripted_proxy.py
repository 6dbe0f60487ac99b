"""An HTTP proxy that plays the destination too: it greets in the same segment as its response, and then echoes.

The first label of the requested name selects any other behaviour.
"""

import base64
import contextlib
import socket
import threading
import time
from typing import NamedTuple

GREETING = b"SSH-2.0-greeting\r\n"
_OPEN = b"HTTP/1.1 200 Connection established\r\nContent-Length: 5\r\n\r\n"
_RESPONSES = {
    "forbidden": b"HTTP/1.1 403 Forbidden\r\nContent-Length: 2\r\n\r\nno",
    "garbage": b"\x1b[2J\x00garbage",
    "endless": b"HTTP/1.1 200 OK\r\n" + b"Header: value\r\n" * 10_000,
    "cut": b"HTTP/1.1 200 OK\r\n",
}


class Request(NamedTuple):
    target: str
    #: USER:PASSWORD, or "".
    credentials: str


class ScriptedProxy:
    """It answers a request for `slow.*` only once `release` is set, and one for `pieces.*` a byte at a time."""

    def __init__(self) -> None:
        self.requests: list[Request] = []
        self.release = threading.Event()
        self._sockets: list[socket.socket] = []
        self._threads: list[threading.Thread] = []

    def listen(self, namespace, address: str, port: int) -> None:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        self._start(self._accept, namespace.call(lambda: socket.create_server((address, port), family=family)))

    def targets(self) -> list[str]:
        """Return what it was asked for since the last call."""
        targets = [request.target for request in self.requests]
        self.requests.clear()
        return targets

    def close(self) -> None:
        self.release.set()
        for sock, thread in zip(self._sockets, self._threads, strict=True):
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
            thread.join()

    def _start(self, serve, sock: socket.socket) -> None:
        def run() -> None:
            with sock, contextlib.suppress(OSError):
                serve(sock)

        thread = threading.Thread(target=run)
        self._sockets.append(sock)
        self._threads.append(thread)
        thread.start()

    def _accept(self, listener: socket.socket) -> None:
        while True:
            self._start(self._serve, listener.accept()[0])

    def _serve(self, sock: socket.socket) -> None:
        if not (head := sock.recv(65536).decode()):
            return
        target = head.split()[1]
        self.requests.append(Request(target, base64.b64decode(head.partition(" Basic ")[2]).decode()))
        behaviour = target.partition(".")[0]
        if behaviour in _RESPONSES:
            sock.sendall(_RESPONSES[behaviour])
            return
        if behaviour == "slow":
            self.release.wait()
        if behaviour == "pieces":
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for byte in b"HTTP/1.1 100 Continue\n\nHTTP/1.0 200\r\n\r":
                sock.sendall(bytes([byte]))
                time.sleep(0.001)
        sock.sendall((b"\n" if behaviour == "pieces" else _OPEN) + GREETING)
        while data := sock.recv(65536):
            sock.sendall(data)
