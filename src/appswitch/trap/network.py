"""The interface to the network through which a program reaches the outside, and is reached from there.

For most programs that is the host's network, which `ProgramNetwork` itself implements. A worker extension may give a
program a subclass instead, as containers do for the network namespace that their engine has made. A `row` describes one
listener in the service table.
"""

import _socket
import socket
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from typing import Any

from appswitch.linux.process import credentials
from appswitch.linux.sockets import sock_diag
from appswitch.model.options.exposure import PublishedSocket, server_address
from appswitch.model.service import Service
from appswitch.table.telemetry.outcomes import Outcomes

#: The number of programs that use each network other than the host's, by the SO_NETNS_COOKIE of its namespace.
namespaces_in_use: Counter[bytes] = Counter()


class ProgramNetwork:
    """The host's network, and the base class of any other."""

    #: Whether it is a container's network, which its engine has made.
    is_engine_namespace = False

    def __init__(self, diag: socket.socket | None = None, cookie: bytes = b"", first_unprivileged_port: int = 0):
        #: A sock_diag socket in the network's namespace, or None for the host's. The C extension reads it.
        self.diag = diag
        #: The SO_NETNS_COOKIE of that namespace.
        self.cookie = cookie
        #: The program needs CAP_NET_BIND_SERVICE to bind a lower port.
        self.first_unprivileged_port = first_unprivileged_port

    def close(self) -> None:
        """Release the network. Called when its program is detached."""

    # connecting to the outside ----------------------------------------------------------------------

    def entered(self) -> AbstractContextManager[None]:
        """Return a context in which the worker is in the network's namespace."""
        return nullcontext()

    def is_filtered(self) -> bool:
        """Return whether firewall rules may match the thread that connects, so that only `create_socket` will do."""
        return False

    def create_socket(
        self, family: int, owner: credentials.SocketOwner, caller: Callable[[], credentials.Credentials]
    ) -> _socket.socket:
        """Return a TCP socket of the program's `owner`, for a connect() to the outside. Raises Failure or OSError."""
        return credentials.create_as(owner, partial(_socket.socket, family, socket.SOCK_STREAM | socket.SOCK_CLOEXEC))

    def tracks_original_destination(self, sock: _socket.socket) -> bool:
        """Return whether the network's rules may have redirected the connection, so that SO_ORIGINAL_DST applies."""
        return False

    def has_loopback_listener(self, destination: bytes, port: int) -> bool:
        """Return whether a process outside AppSwitch shares the program's localhost, and listens there.

        Called before a connect() is refused. For the machine's localhost, see `calls.host_loopback`.
        """
        return False

    # exposing a listener ----------------------------------------------------------------------------

    def addresses_to_expose(self, row: Service) -> list[PublishedSocket]:
        """Return where a listener is open on this network without `--expose`. Called whenever its row changes."""
        return []

    def bind(self, endpoint: PublishedSocket) -> int:
        """Return a TCP socket that is bound to one of the `addresses_to_expose`. Raises OSError."""
        family = socket.AF_INET6 if ":" in endpoint.address else socket.AF_INET
        with self.entered(), socket.socket(family) as sock:
            sock.setblocking(False)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)  # an exec may reuse a port that was just closed
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            sock.bind((endpoint.address, endpoint.port))
            return sock.detach()

    def ignores_health(self) -> bool:
        """Return whether exposed listeners get clients even while they are drained or unhealthy."""
        return False

    def run_accept(self, port: int, accept: Callable[[], Any]) -> Any:
        """Call `accept`, which takes a client from a port that leads to the program's `port`, and return its result."""
        return accept()

    def admit(
        self, flows: Outcomes, sock: _socket.socket, client: tuple[bytes, int], rows: list[Service]
    ) -> list[Service]:
        """Return the listeners that an accepted client may reach, and record a denial in `flows`."""
        return flows.admit_outsider(client[0], rows)

    def local_address(self, row: Service, sock: _socket.socket, client: bytes) -> bytes:
        """Return the address that the server sees as its own on an admitted client's connection."""
        return server_address(row, client)


HOST_NETWORK = ProgramNetwork()


def tcp_cookies(networks: Iterable[ProgramNetwork]) -> set[int]:
    """Return the SO_COOKIEs of the TCP sockets in these networks, except the host's. Each is listed once."""
    cookies: set[int] = set()
    for diag in {each.cookie: each.diag for each in networks if each.diag is not None}.values():
        with suppress(OSError):
            cookies |= sock_diag.tcp_cookies(diag)
    return cookies
