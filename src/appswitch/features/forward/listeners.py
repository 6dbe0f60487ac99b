"""Opens a forwarder's ports, on the machine's loopback or under its name, and accepts their clients."""

import _socket
import errno
import os
import resource
import select
import socket
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any, Protocol

from appswitch.features.forward.job import ForwardError, Job, PortForward
from appswitch.linux.events.acceptor import RETRY_DELAY, Acceptor
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer
from appswitch.linux.sockets import sock_diag, tcp_queues
from appswitch.linux.sockets.splice import MAX_PIPES, prepare
from appswitch.linux.sockets.tcp import reset, socket_of
from appswitch.linux.sockets.view import view
from appswitch.model.address import pack
from appswitch.peer.client_users import LISTING_INTERVAL, ClientUsers, Endpoint

_BACKLOG = 65535  # the kernel lowers it to net.core.somaxconn
_NO_IPV6 = (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL)
#: Descriptors that are not available for connections: pipes, listeners, and those of lookups.
_RESERVED_DESCRIPTORS = 2 * MAX_PIPES + 64
#: Seconds between two warnings about refused clients.
_WARNING_INTERVAL = 10.0


class ForwarderBackend(Protocol):
    """Where accepted clients go."""

    @property
    def count(self) -> int:
        """The number of its connections."""

    def forward(self, index: int, client: _socket.socket) -> None:
        """Take ownership of a client of the forward with this index. It has the options of `splice.prepare`."""


def listen_privately(sock: socket.socket, address: str, port: int) -> None:
    """Make a new socket a listener for a job with `netlink`, to which no host port leads. Raises OSError."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock_diag.mark_as_private(sock)
    prepare(sock)  # its clients inherit that, which saves them several trapped calls
    sock.bind((address, port))
    sock.listen(_BACKLOG)


def open_on_machine(forward: PortForward) -> tuple[PortForward, list[int]]:
    """Listen at 127.0.0.1 and ::1. Return the forward with its port, and the descriptors. Raises ForwardError."""
    port = forward.local_port
    listeners: list[socket.socket] = []
    with ExitStack() as stack:
        for family, address in ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")):
            try:
                sock = stack.enter_context(socket.socket(family))
                listen_privately(sock, address, port)
            except OSError as error:
                if listeners and error.errno in _NO_IPV6:
                    break
                raise _cannot_listen(f"this machine's localhost:{port}", forward, error) from None
            port = sock.getsockname()[1]
            listeners.append(sock)
        return forward._replace(local_port=port), [sock.detach() for sock in listeners]


def _open_as_program(forward: PortForward) -> list[int]:
    has_ipv6 = socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if has_ipv6 else socket.AF_INET
    try:
        sock = socket.create_server(("", forward.local_port), family=family, backlog=_BACKLOG, dualstack_ipv6=has_ipv6)
    except OSError as error:
        raise _cannot_listen(f"port {forward.local_port}", forward, error) from None
    return [sock.detach()]


def _cannot_listen(place: str, forward: PortForward, error: OSError) -> ForwardError:
    problems = {errno.EADDRINUSE: "is in use", errno.EACCES: "needs root"}
    problem = problems.get(error.errno or 0, f"cannot be opened ({error.strerror})")
    other_port = 10000 + (forward.local_port + (forward.local_port >= 10000)) % 10000
    return ForwardError(f"{place} {problem}: choose another port, as in {other_port}:{forward.target}")


class ClientOwners:
    """Checks the users of the clients. While clients are queued, a thread remembers those that are closing.

    It takes a sock_diag socket of the machine's network namespace, and the listeners to watch.
    """

    def __init__(self, netlink: socket.socket, listeners: Sequence[int]) -> None:
        self._clients = ClientUsers(netlink)
        self._lock = threading.Lock()
        self._queues = select.poll()
        for fd in listeners:
            self._queues.register(fd, select.POLLIN)
        #: It ends when a listener is shut down.
        self.thread = threading.Thread(target=self._watch, daemon=True)
        self.thread.start()

    def find(self, fd: int, client: Endpoint, server: Endpoint) -> int | None:
        """Return the uid of an accepted client, or None if that is unknown. Either way, detach its `fin_filter`."""
        with self._lock:
            uid = self._clients.user(fd, client, server)
            self._clients.release(fd, client, server)
        return uid

    def _watch(self) -> None:
        while all(events == select.POLLIN for _, events in self._queues.poll()):
            time.sleep(LISTING_INTERVAL)
            if self._queues.poll(0):
                with self._lock:
                    self._clients.remember_closing()


class ForwarderPorts:
    """Accepts clients while there are descriptors for them. Further ones wait in the kernel's queue."""

    def __init__(self, loop: EventLoop, job: Job, backend: ForwarderBackend, warn: Callable[[str], None]) -> None:
        self._loop = loop
        self._backend = backend
        self._warn = warn
        self._next_warning = 0.0
        #: The number of clients whose data was dropped because their user was unknown.
        self._unknown = 0
        #: The port of the last lost message, until a warning has counted it.
        self._unreported_port = 0
        self._loss_timer = Timer(loop, self.report_losses)
        self._users = sorted({os.geteuid(), *job.other_users})
        self._acceptors: list[Acceptor] = []
        groups: Sequence[Sequence[int]] = job.listeners or [_open_as_program(forward) for forward in job.forwards]
        for index, fds in enumerate(groups):
            for fd in fds:
                os.set_blocking(fd, False)
                address, port = view(fd).getsockname()[:2]
                self._acceptors.append(Acceptor(loop, fd, partial(self._on_accept, index, (pack(address), port))))
        all_fds = [acceptor.fd for acceptor in self._acceptors]
        self._owners = ClientOwners(socket.socket(fileno=job.netlink), all_fds) if job.netlink >= 0 else None
        spare = resource.getrlimit(resource.RLIMIT_NOFILE)[0] - _RESERVED_DESCRIPTORS - len(self._acceptors)
        self._max_connections = max(1, spare // 2)
        self._accept_if_possible()

    def close(self) -> None:
        """Take the clients that are queued, and close the ports."""
        while self._acceptors:
            acceptor = self._acceptors.pop()
            acceptor.accept_pending()
            acceptor.stop()
            os.close(acceptor.fd)

    def _accept_if_possible(self) -> None:
        if self._backend.count < self._max_connections:
            for acceptor in self._acceptors:
                acceptor.start()
            return
        for acceptor in self._acceptors:
            acceptor.stop()
        self._loop.call_later(RETRY_DELAY, self._accept_if_possible)

    def _on_accept(self, index: int, server: tuple[bytes, int], fd: int, peer: Any) -> None:
        client = socket_of(fd)
        if self._owners is None:
            prepare(client)
        else:
            client.setblocking(False)
            owner = self._owners.find(fd, (pack(peer[0]), peer[1]), server)
            if owner not in self._users:
                self._refuse(client, server[1], owner)
                return
        self._backend.forward(index, client)
        if self._backend.count >= self._max_connections:
            self._accept_if_possible()

    def _refuse(self, client: _socket.socket, port: int, owner: int | None) -> None:
        is_lost = owner is None and tcp_queues.unread(client) > 0  # a check for an open port loses nothing
        reset(client)
        self._unknown += is_lost
        if is_lost:
            self._unreported_port = port
            self._loss_timer.start_at(self._next_warning)
        elif owner is not None and self._loop.now() >= self._next_warning:
            self._warn_of_refusal(port, f"of user {owner}")

    def report_losses(self) -> None:
        """Warn of the lost messages that no warning has counted yet."""
        if port := self._unreported_port:
            self._unreported_port = 0
            self._warn_of_refusal(port, f"that had closed before its user could be checked ({self._unknown} so far)")

    def _warn_of_refusal(self, port: int, who: str) -> None:
        self._next_warning = self._loop.now() + _WARNING_INTERVAL
        users = " and ".join(f"user {uid}" for uid in self._users)
        self._warn(
            f"localhost:{port} serves only {users}, so it has refused a client {who}: to admit every user of "
            "this machine, add --any-user"
        )
