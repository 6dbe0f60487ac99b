"""Opens and closes the gateway's ingress sockets: one for each published port at each of the gateway's addresses.

A publication is a program's request for such a port, and a `Target` is the service behind it.
"""

import _socket
import logging
import os
import socket
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from socket import SO_ACCEPTCONN, SO_REUSEADDR, SOL_SOCKET
from typing import NamedTuple

from appswitch.gateway.context import Context
from appswitch.gateway.stored_sockets import StoredSockets
from appswitch.gateway.target import Target
from appswitch.linux.events.timers import Timer
from appswitch.linux.network.addresses import InterfaceAddress
from appswitch.linux.sockets import handshake_pause
from appswitch.model.options.exposure import ANY4, ANY6
from appswitch.model.options.publication import GatewayPort, Publication, client_families
from appswitch.model.service import TCP
from appswitch.peer.listening import BACKLOG

log = logging.getLogger("appswitch.gateway")

#: Seconds between checks while a port refuses clients, in case a table writer died before it could wake this process.
_RECHECK_INTERVAL = 30.0
#: Seconds before a port listens again after the previous gateway process shut it down on exit.
_REOPEN_DELAY = 0.1

Admit = Callable[[Target, _socket.socket, str, int], None]


def select_addresses(selectors: Sequence[str], assigned: Sequence[InterfaceAddress]) -> list[str]:
    """Return the assigned addresses that match the interfaces, addresses and wildcards given to `--gateway`.

    A wildcard expands to each address of its family, so that UDP replies come from the address that the client used.
    """
    matches = (
        entry.address
        for entry in assigned
        if not entry.link_local
        and {entry.interface, entry.address, ANY6 if ":" in entry.address else ANY4} & set(selectors)
    )
    return list(dict.fromkeys(matches))


class _OpenPort(NamedTuple):
    sock: socket.socket
    target: Target


class Ports:
    """The open ingress sockets. `admit` receives each TCP client, and `serve_datagrams` each new UDP socket."""

    def __init__(
        self,
        context: Context,
        stored: StoredSockets,
        admit: Admit,
        serve_datagrams: Callable[[socket.socket, Target], None],
    ) -> None:
        self._context, self._stored, self._admit, self._serve_datagrams = context, stored, admit, serve_datagrams
        self._tcp: dict[str, IngressPort] = {}
        self._recheck = Timer(context.loop, self.update)
        self._open: dict[str, _OpenPort] = {}
        self._problems: dict[str, str] = {}

    def reconcile(self, holders: Mapping[str, Sequence[Publication]], addresses: Sequence[str]) -> dict[str, str]:
        """Open exactly the ports in `holders` (port name to the requests for it). Return each failure's error."""
        wanted = {
            f"{name} {ip}": (ip, publications)
            for name, publications in holders.items()
            for ip in addresses
            if publications[0].port.opens_at(ip)
        }
        for key in self._open.keys() - wanted.keys():
            self._stored.close(key, self._remove(key))
        problems = {}
        for key, (address, publications) in wanted.items():
            port = publications[0].port
            if key not in self._open:
                try:
                    self._open[key] = _OpenPort(self._bind(key, address, port), Target(self._context))
                except OSError as error:
                    problems[port.name] = f"it cannot be opened at {address} ({os.strerror(error.errno or 0)})"
                    continue
                if port.proto == TCP:
                    self._tcp[key] = IngressPort(self._context, *self._open[key], self._admit)
                else:
                    self._serve_datagrams(*self._open[key])
            self._open[key].target.set_publications(publications)
        for name, problem in problems.items() - self._problems.items():
            log.warning("port %s of the gateway: %s", name, problem)
        self._problems = problems
        self.update()
        return problems

    def update(self) -> None:
        listening = [port.update() for port in self._tcp.values()]
        if all(listening):
            self._recheck.cancel()
        else:
            self._recheck.start(_RECHECK_INTERVAL)

    def hand_over(self) -> None:
        """Close this process's sockets. The supervisor's copies keep the ports open for the next gateway process."""
        for key in list(self._open):
            self._remove(key).close()

    def _remove(self, key: str) -> socket.socket:
        """Stop serving a port, and return its socket, which is still open."""
        sock = self._open.pop(key).sock
        if port := self._tcp.pop(key, None):
            port.stop()
        self._context.loop.forget(sock.fileno())
        return sock

    def _bind(self, key: str, address: str, port: GatewayPort) -> socket.socket:
        """Return the socket inherited from the previous gateway process, or bind a new one. Raises OSError."""
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        if inherited := self._stored.inherited.pop(key, None):
            return socket.socket(fileno=inherited[0])
        with socket.socket(family, socket.SOCK_STREAM if port.proto == TCP else socket.SOCK_DGRAM) as unbound:
            if port.proto == TCP:
                unbound.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1)  # earlier connections may still use it
            unbound.bind((address, port.outer))
            sock = unbound.dup()
        sock.setblocking(False)
        self._stored.store(key, [sock.fileno()])
        return sock


class IngressPort:
    """A published TCP port at one address. It listens only while an instance of the service can take its clients.

    Otherwise it stays bound, so that no other process can take the port, and the kernel refuses clients. Load balancers
    and clients with several addresses try the next address after a refusal, which they would not do after a reset. A
    socket from the previous gateway process may already be listening.

    While a client waits for a full accept queue, the port ignores new ones, whose connects thus stay in progress.
    """

    def __init__(self, context: Context, sock: socket.socket, target: Target, admit: Admit) -> None:
        self._sock, self._target = sock, target
        self._families = client_families(context.settings.balancers, v4=sock.family == socket.AF_INET)
        self._reopen = Timer(context.loop, self.update)
        self._admit = admit
        self._acceptor = context.acceptor(sock, self._on_accept, lambda: self._reopen.start(_REOPEN_DELAY))
        self._is_serving = False
        target.pending.on_change = self._update_acceptor

    def update(self) -> bool:
        """Listen or refuse, depending on the current instances. Return whether the port is listening."""
        sock, should_listen = self._sock, any(self._target.is_served(v4=v4) for v4 in self._families)
        is_listening = bool(sock.getsockopt(SOL_SOCKET, SO_ACCEPTCONN))
        if should_listen and (is_listening or self._listen()):
            self._is_serving = True
            self._update_acceptor()
            return True
        self.stop()
        if is_listening:
            with suppress(OSError):  # the previous gateway process has just shut it down
                sock.shutdown(socket.SHUT_RDWR)
        sock.setsockopt(SOL_SOCKET, SO_REUSEADDR, 0)  # otherwise another process could bind the port
        return False

    def stop(self) -> None:
        """Stop accepting, and leave the socket as it is."""
        self._reopen.cancel()
        self._is_serving = False
        self._update_acceptor()

    def _on_accept(self, sock: _socket.socket, host: str, port: int) -> None:
        handshake_pause.resume(sock.fileno())
        self._admit(self._target, sock, host, port)

    def _update_acceptor(self) -> None:
        if self._sock.fileno() >= 0:  # clients may outlast the port
            handshake_pause.set_paused(self._sock.fileno(), self._is_serving and self._target.pending.is_blocked)
        if self._is_serving and not self._target.pending.is_full:
            self._acceptor.start()
        else:
            self._acceptor.stop()

    def _listen(self) -> bool:
        try:
            self._sock.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1)  # earlier connections may still use the port
            self._sock.listen(BACKLOG)
        except OSError as error:
            address, port = self._sock.getsockname()[:2]
            log.warning("the gateway cannot listen on port %d at %s, and will retry: %s", port, address, error.strerror)
            return False
        return True
