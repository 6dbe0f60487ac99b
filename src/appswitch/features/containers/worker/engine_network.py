"""Gives access to the network namespace that a container engine created for a container.

No program runs in that namespace. The worker listens there, and makes the container's outside connections from there.
"""

from __future__ import annotations

import _socket
import os
import socket
from collections.abc import Iterable
from contextlib import AbstractContextManager, suppress

from appswitch.linux.isolation import other_namespace
from appswitch.linux.sockets import ports, sock_diag
from appswitch.linux.sockets.sockopt import SO_NETNS_COOKIE
from appswitch.model.containers import detours
from appswitch.model.containers.container import Container
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.options.exposure import PublishedSocket
from appswitch.table.store import Table

#: The engines' namespaces by SO_NETNS_COOKIE, with an entry for each program. Their sockets count as the host's.
by_cookie: dict[bytes, list[EngineNetwork]] = {}


class EngineNetwork:
    """One program's handle on its engine's network namespace."""

    def __init__(self, container: Container, fd: int) -> None:
        """Take over `fd`, a socket in that namespace. It is shared, so this opens its own sock_diag socket instead."""
        self.container = container
        try:
            with other_namespace.of_socket(fd):
                self.diag = sock_diag.open_socket()
                self.first_unprivileged_port = ports.first_unprivileged()
        finally:
            os.close(fd)
        self.cookie = self.diag.getsockopt(socket.SOL_SOCKET, SO_NETNS_COOKIE, 8)
        by_cookie.setdefault(self.cookie, []).append(self)
        self._engine_namespace: tuple[int, EngineNamespace | None] = -1, None

    def engine_namespace(self, table: Table) -> EngineNamespace | None:
        """Return the namespace's record, which is cached for one version of the table."""
        if self._engine_namespace[0] != (version := table.version()):
            self._engine_namespace = version, table.engine_namespaces.of(self.container)
        return self._engine_namespace[1]

    def is_filtered(self, table: Table) -> bool:
        """Return whether the namespace may have firewall rules, which can match the creator of a socket."""
        return (
            engine_namespace := self.engine_namespace(table)
        ) is not None and engine_namespace.detour in detours.FILTERED

    def contains(self, sock: _socket.socket) -> bool:
        return sock.getsockopt(socket.SOL_SOCKET, SO_NETNS_COOKIE, 8) == self.cookie

    def entered(self) -> AbstractContextManager[None]:
        return other_namespace.of_socket(self.diag.fileno())

    def bind(self, endpoint: PublishedSocket) -> int:
        """Return a TCP socket that is bound in the namespace. Raises OSError."""
        family = socket.AF_INET6 if ":" in endpoint.address else socket.AF_INET
        with self.entered(), socket.socket(family) as sock:
            sock.setblocking(False)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)  # an exec may reuse a port that was just closed
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            sock.bind((endpoint.address, endpoint.port))
            return sock.detach()

    def close(self) -> None:
        self.diag.close()
        by_cookie[self.cookie].remove(self)
        if not by_cookie[self.cookie]:
            del by_cookie[self.cookie]


def tcp_cookies(engines: Iterable[EngineNetwork | None]) -> set[int]:
    """Return the SO_COOKIEs of the TCP sockets in the namespaces of these handles. Each is listed once."""
    cookies: set[int] = set()
    for engine in {each.cookie: each for each in engines if each is not None}.values():
        with suppress(OSError):
            cookies |= sock_diag.tcp_cookies(engine.diag)
    return cookies
