"""The network namespace that its engine has given a container. No program is in it: the worker listens there,
and connects to the outside from there.
"""

from __future__ import annotations

import os
import socket
from contextlib import AbstractContextManager, suppress

from appswitch.linux import other_namespace, ports, sock_diag
from appswitch.linux.sockopt import SO_NETNS_COOKIE
from appswitch.model.containers.container import Container
from appswitch.model.exposure import Place

#: By their cookies, one for each program. Their sockets count as the host's (`namespaces`).
known: dict[bytes, list[EngineNetwork]] = {}


class EngineNetwork:
    def __init__(self, container: Container, fd: int) -> None:
        """`fd`: a socket there, which is closed. Others have it too, and a sock_diag socket must have one reader."""
        self.container = container
        try:
            with other_namespace.of_socket(fd):
                self.diag = sock_diag.open_socket()
                self.first_unprivileged_port = ports.first_unprivileged()
        finally:
            os.close(fd)
        self._cookie = self.diag.getsockopt(socket.SOL_SOCKET, SO_NETNS_COOKIE, 8)
        known.setdefault(self._cookie, []).append(self)

    def entered(self) -> AbstractContextManager[None]:
        return other_namespace.of_socket(self.diag.fileno())

    def bind(self, place: Place) -> int:
        """A TCP socket there, bound. OSError."""
        family = socket.AF_INET6 if ":" in place.address else socket.AF_INET
        with self.entered(), socket.socket(family) as sock:
            sock.setblocking(False)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)  # an exec may take over a port just closed
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            sock.bind((place.address, place.port))
            return sock.detach()

    def close(self) -> None:
        self.diag.close()
        known[self._cookie].remove(self)
        if not known[self._cookie]:
            del known[self._cookie]


def tcp_cookies() -> set[int]:
    """The TCP sockets in all of them."""
    found: set[int] = set()
    for first, *_ in known.values():
        with suppress(OSError):
            found |= sock_diag.tcp_cookies(first.diag)
    return found
