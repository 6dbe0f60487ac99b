"""Finds out how TCP would treat a socket option, by trying it on a real TCP socket.

The result is used to emulate that option on the Unix sockets that replace a program's TCP sockets.
"""

import contextlib
import os
import socket
from collections.abc import Iterator
from socket import AF_INET, IPPROTO_TCP, SOCK_STREAM, TCP_CONGESTION
from typing import Final

from appswitch.linux.sockets.sockopt import TCP_ULP
from appswitch.util.limits.bounded_dict import BoundedDict

MAX_OPTION_SIZE = 1024
#: Whether these TCP options can be set also depends on the host's modules and rules, so they are not cached.
_UNCACHEABLE = (TCP_CONGESTION, TCP_ULP)
_MAX_CACHED = 1024
_MAX_CACHED_SIZE = 32


class OptionOracle:
    """Holds reference sockets on this host's loopback, one connected and one listening for each family."""

    def __init__(self) -> None:
        #: By (family, listening): the reference socket, followed by its peer if it is connected.
        self._sockets: dict[tuple[int, bool], tuple[socket.socket, ...]] = {}
        self._answers: Final = BoundedDict[tuple[int, bool, int, int, bytes, int], bytes](_MAX_CACHED, evict_all=True)

    def set(self, family: int, listening: bool, level: int, name: int, value: bytes, uid: int) -> bytes | None:
        """Set an option as `uid` on a socket with default settings, and return the value that it then reads.

        Returns None for a write-only option. Raises the kernel's OSError. Each trial costs a new reference socket, and
        programs set the same few options on every connection, so results for TCP's own level are cached.
        """
        key = (family, listening, level, name, value, uid)
        if (answer := self._answers.get(key)) is None:
            reference = self.get(family, listening)
            try:
                with acting_as(uid):
                    reference.setsockopt(level, name, value)
                    with contextlib.suppress(OSError):
                        answer = reference.getsockopt(level, name, MAX_OPTION_SIZE)
            finally:  # the next trial needs a socket with default settings
                for sock in self._sockets.pop((family, listening)):
                    sock.close()
            if answer is None:
                return None
            if level == IPPROTO_TCP and name not in _UNCACHEABLE and len(value) <= _MAX_CACHED_SIZE:
                self._answers[key] = answer
        return answer

    def get(self, family: int, listening: bool) -> socket.socket:
        """Return a reference socket with default settings."""
        if (sockets := self._sockets.get((family, listening))) is None:
            sockets = self._sockets[family, listening] = _create_reference(family, listening)
        return sockets[0]


@contextlib.contextmanager
def acting_as(uid: int) -> Iterator[None]:
    """Run the block with the privileges of the program's user, rather than those of root's switch."""
    if uid == os.geteuid():
        yield
        return
    os.seteuid(uid)
    try:
        yield
    finally:
        os.seteuid(0)


def _create_reference(family: int, listening: bool) -> tuple[socket.socket, ...]:
    """Return a new reference socket, followed by its peer if it is connected."""
    server = socket.socket(family, SOCK_STREAM)
    try:
        server.bind(("127.0.0.1" if family == AF_INET else "::1", 0))
    except OSError:
        if family == AF_INET:
            raise
        # IPv6 is switched off on the host's loopback, as in many containers, but programs have their own.
        server.bind(("::ffff:127.0.0.1", 0))
    server.listen(8)
    if listening:
        return (server,)
    with server:
        client = socket.create_connection(server.getsockname()[:2], timeout=1)
        client.setblocking(True)
        while True:
            other, address = server.accept()
            if address[:2] == client.getsockname()[:2]:
                return client, other
            other.close()
