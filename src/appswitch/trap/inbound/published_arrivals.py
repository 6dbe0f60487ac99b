"""Accepts outside clients at this host's published ports (`--expose`), and delivers them to the service's programs.

The program receives the accepted socket itself, so there is no proxy, and it sees the client's address. An outside
client has no tags, so `--expose` is its permission unless a policy forbids it.

A port listens only while one of its programs has a listener that takes connections. Otherwise it is shut down, but
stays bound (`switch.published_ports`). While all accept queues are full (`full_listeners`), it ignores new clients, and
the worker stops accepting. While a container listens, its ports are also bound in the network namespace that its
*engine* (Docker, Kubernetes) made. A `row` describes a listener.

The socket inherits its listener's options, and getsockname() gives the program's virtual address. An IPv4 client of an
IPv6 listener has an IPv4 socket, so IPPROTO_IPV6 options fail on it. A link-local client's scope is `as0`.
"""

import _socket
import contextlib
import logging
import os
import socket
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from functools import partial
from socket import SO_REUSEADDR, SOL_SOCKET
from typing import NamedTuple

from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.sockets import handshake_pause
from appswitch.linux.sockets.sockopt import SO_ACCEPTCONN
from appswitch.linux.sockets.tcp import is_reset_and_empty, reset, reset_on_close, socket_of
from appswitch.linux.sockets.view import View, release, view
from appswitch.model.address import pack
from appswitch.model.options.exposure import (
    LISTEN_WARNING_DELAY,
    Exposure,
    PublishedSocket,
    unserved_port_warning,
)
from appswitch.model.service import TCP, Service
from appswitch.model.states import OPEN
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.peer.listening import BACKLOG
from appswitch.table.connections.ends import INGRESS
from appswitch.trap.inbound.full_listeners import FullListeners
from appswitch.trap.inbound.ingress_delivery import deliver
from appswitch.trap.network import HOST_NETWORK, ProgramNetwork
from appswitch.trap.program import TrappedProgram
from appswitch.trap.transports import full_queue
from appswitch.trap.worker import Worker

log = logging.getLogger("appswitch.worker")


class AcceptedClient(NamedTuple):
    """An accepted socket, with the client's address and port."""

    sock: _socket.socket
    host: str
    port: int


@dataclass(slots=True, eq=False)
class PublishedPort:
    """A published port, shared by this worker's `programs` that publish it."""

    endpoint: PublishedSocket
    vip: bytes
    sock: View
    #: The program in whose engine's namespace the port is, or 0 for a port of the host.
    engine_program: int
    acceptor: Acceptor = field(init=False)
    programs: set[int] = field(default_factory=set)
    #: A connection that was accepted while every queue was full, and an instance that may get it, if possible ours.
    retained: AcceptedClient | None = None
    retained_for: tuple[Service, ConnectionAddresses] | None = None
    #: The listeners that may get its connections, cached for one version of the service table.
    backends: list[Service] = field(default_factory=list)
    table_version: int = -1

    @property
    def listens(self) -> bool:
        return bool(self.sock.getsockopt(SOL_SOCKET, SO_ACCEPTCONN))


class PublishedPorts:
    def __init__(self, full_listeners: FullListeners) -> None:
        self._full_listeners = full_listeners
        #: By virtual IP, `endpoint` and `engine_program`.
        self._ports: dict[tuple[bytes, PublishedSocket, int], PublishedPort] = {}
        #: The same ports by the virtual IP and port that they lead to.
        self._by_service: dict[tuple[bytes, int], list[PublishedPort]] = {}

    def publish(self, worker: Worker, program: TrappedProgram, ports: dict[PublishedSocket, int]) -> None:
        """Take ownership of a program's bound ports. Its listeners may already exist."""
        for endpoint, fd in ports.items():
            if (published := self._ports.get((program.identity.vip, endpoint, 0))) is None:
                published = self._add(worker, PublishedPort(endpoint, program.identity.vip, view(fd), engine_program=0))
            else:
                os.close(fd)
            published.programs.add(program.number)
            published.table_version = -1  # discards the cached backends
            self._on_new_backends(worker, published)
        if program.network.is_engine_namespace:
            for row in worker.table.services(program.number, TCP):
                self.changed(worker, row)
        if ports:
            worker.events.call_later(LISTEN_WARNING_DELAY, lambda: _warn_if_unserved(worker, program))

    def forget(self, worker: Worker, program: TrappedProgram) -> None:
        """Release the ports of a program that has exited. Its rows are already gone."""
        for published in list(self._ports.values()):
            if published.programs == {program.number}:
                self._close(worker, published)
            published.programs.discard(program.number)

    def withdraw(self, worker: Worker, number: int, endpoints: Collection[PublishedSocket]) -> None:
        """Release ports of the host that a running program has lost to another."""
        for published in list(self._ports.values()):
            if number in published.programs and published.endpoint in endpoints and not published.engine_program:
                published.programs.discard(number)
                if not published.programs:
                    self._close(worker, published)

    def retained(self) -> Iterator[tuple[int, Service, ConnectionAddresses]]:
        """Yield the connections that wait for queue space."""
        for published in self._ports.values():
            if published.retained and published.retained_for:
                yield published.retained.sock.fileno(), *published.retained_for

    def take_all(self, worker: Worker) -> None:
        """Let all clients of the full ports, which are about to close, wait for particular listeners."""
        for published in [published for published in self._ports.values() if published.retained]:
            published.acceptor.accept_all()

    def _add(self, worker: Worker, published: PublishedPort) -> PublishedPort:
        on_accept = partial(self._on_accept, worker, published)
        update = partial(self._update_listening, worker, published)
        run_accept = partial(_network(worker, published).run_accept, published.endpoint.port)
        published.acceptor = Acceptor(
            worker.events,
            published.sock.fileno(),
            on_accept,
            worker.handle_fd_shortage,
            on_shutdown=update,
            run_accept=run_accept,
        )
        self._ports[published.vip, published.endpoint, published.engine_program] = published
        self._by_service.setdefault((published.vip, published.endpoint.port), []).append(published)
        return published

    def _close(self, worker: Worker, published: PublishedPort) -> None:
        del self._ports[published.vip, published.endpoint, published.engine_program]
        service = published.vip, published.endpoint.port
        self._by_service[service].remove(published)
        if not self._by_service[service]:
            del self._by_service[service]
        published.programs.clear()
        handshake_pause.resume(published.sock.fileno())  # other workers may still serve it
        self._unwatch(worker, published)
        if published.retained is not None:
            published.retained.sock.close()
        release(published.sock)

    def changed(self, worker: Worker, row: Service) -> None:
        """Update the ports of a listener that was added or removed."""
        self._bind_in_own_network(worker, row)
        for published in list(self._by_service.get((row.vip, row.port), ())):
            self._on_new_backends(worker, published)

    def _on_new_backends(self, worker: Worker, published: PublishedPort) -> None:
        """Update a port whose listeners have changed. It admits clients until they are found to be full."""
        handshake_pause.resume(published.sock.fileno())
        for row in self._backends(worker, published):
            if (listener := worker.listeners.get(row.cookie)) is not None:
                self._full_listeners.watch(worker, listener)
        self._update_listening(worker, published)

    def pause_if_full(self, worker: Worker, row: Service, is_full: bool) -> None:
        """Let each port of a listener ignore new clients if that `is_full`, and so are the port's other listeners."""
        for published in self._by_service.get((row.vip, row.port), ()):
            cookies = {backend.cookie for backend in self._backends(worker, published)}
            others = (worker.listeners.is_queue_full(cookie) for cookie in cookies - {row.cookie})
            handshake_pause.set_paused(published.sock.fileno(), is_full and row.cookie in cookies and all(others))

    def _bind_in_own_network(self, worker: Worker, row: Service) -> None:
        program = worker.programs.get(row.program)
        if program is None:
            return
        for endpoint in program.network.addresses_to_expose(row):
            if (row.vip, endpoint, row.program) in self._ports:
                continue
            try:
                sock = view(program.network.bind(endpoint))
                self._add(worker, PublishedPort(endpoint, row.vip, sock, row.program)).programs.add(row.program)
            except OSError as error:
                log.error("%s of %s is not open at its engine's address: %s", endpoint, row.name, error.strerror)

    # listening --------------------------------------------------------------------------------------

    def _update_listening(self, worker: Worker, published: PublishedPort) -> None:
        """Listen and accept while one of our listeners can take connections. Shut the port down if no worker's can."""
        if not published.programs:
            return  # it was closed meanwhile
        backends = self._backends(worker, published)
        if any(worker.listeners.get(row.cookie) for row in backends):
            if self._listen(published) and published.retained is None:
                published.acceptor.start()
                worker.listeners.sweep_continuously = True  # to notice promptly when a listener closes
            return
        if published.engine_program:
            self._close(worker, published)
            return
        self._unwatch(worker, published)
        if backends or not published.listens:
            return
        with contextlib.suppress(OSError):
            published.sock.shutdown(socket.SHUT_RDWR)
        if _is_reserved(worker, published):  # otherwise the next program may bind it immediately
            published.sock.setsockopt(SOL_SOCKET, SO_REUSEADDR, 0)
        if self._backends(worker, published):  # another worker's program has just started listening
            self._listen(published)

    def _backends(self, worker: Worker, published: PublishedPort) -> list[Service]:
        version = worker.table.version()
        if version != published.table_version:
            rows, _ = worker.table.lookup(published.vip, published.endpoint.port)
            rows = [row for row in rows if not row.remote and _is_backend(worker, row, published)]
            published.backends = rows if published.engine_program else published.endpoint.select(rows)
            published.table_version = version
        return published.backends

    def _listen(self, published: PublishedPort) -> bool:
        if published.listens:
            return True
        try:
            # Ignore old connections. While the port listens, no other socket can bind it anyway.
            published.sock.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1)
            published.sock.listen(BACKLOG)
        except OSError as error:
            log.error("the published port %s cannot be opened: %s", published.endpoint, error.strerror)
            return False
        return True

    def _unwatch(self, worker: Worker, published: PublishedPort) -> None:
        published.acceptor.stop()
        worker.listeners.sweep_continuously = any(published.acceptor.started for published in self._ports.values())

    # accepting --------------------------------------------------------------------------------------

    def _on_accept(self, worker: Worker, published: PublishedPort, fd: int, address: tuple[str, int]) -> None:
        if published.retained and published.retained_for:  # only `take_all` accepts while a client is retained
            row, addresses = published.retained_for
            with contextlib.closing(published.retained.sock) as earlier:
                published.retained = None
                full_queue.put(worker, row, earlier.fileno(), addresses)
        sock = socket_of(fd)
        handshake_pause.resume(fd)
        reset_on_close(sock)
        self._admit(worker, published, sock, address[0], address[1])

    def _admit(self, worker: Worker, published: PublishedPort, sock: _socket.socket, host: str, port: int) -> bool:
        """Deliver a connection. If all queues are full, retain it, stop accepting, and return False."""
        client = pack(host)
        published.retained_for = None
        backends = self._backends(worker, published)
        network = _network(worker, published)
        if backends:
            backends = network.admit(worker.flows, sock, (client, port), backends)
            if not backends:
                reset(sock)
                return True
        ordered = worker.balancer.order_for(backends, client)
        if network.ignores_health():
            ordered = ordered or backends
        worker.balancer.count(ordered)

        def addresses_for(row: Service) -> ConnectionAddresses:
            return ConnectionAddresses(INGRESS, client, port, network.local_address(row, sock, client), row.port)

        if (full := deliver(worker, sock, client, ordered, addresses_for)) is None:  # delivered
            return True
        if full:
            published.retained = AcceptedClient(sock, host, port)
            ours = [row for row in full if worker.listeners.get(row.cookie)]
            awaited = (ours or full)[-1]
            published.retained_for = awaited, addresses_for(awaited)
            self._unwatch(worker, published)
            worker.backlog_waiters.wait(full[0].cookie, lambda: self._retry_retained(worker, published))
            for listener in filter(None, (worker.listeners.get(row.cookie) for row in ours)):
                self._full_listeners.check(worker, listener)
            return False
        worker.counters.add("exposed_refused")
        reset(sock)
        self._update_listening(worker, published)
        return True

    def _retry_retained(self, worker: Worker, published: PublishedPort) -> None:
        if not published.programs:
            return  # the port was released meanwhile
        if published.retained is not None:
            retained = published.retained
            published.retained = None
            if is_reset_and_empty(retained.sock):  # after a cut, it must not keep the port stopped
                retained.sock.close()
            elif not self._admit(worker, published, *retained):
                return
        self._update_listening(worker, published)


def _warn_if_unserved(worker: Worker, program: TrappedProgram) -> None:
    """Log a warning if a published port still has no listener, which is usually a mistake."""
    if worker.programs.get(program.number) is program:
        problem = unserved_port_warning(program.options.expose, worker.table.services(program.number))
        if problem is not None:
            log.warning("%s (program %d): %s", program.identity.label, program.number, problem)


def _is_reserved(worker: Worker, published: PublishedPort) -> bool:
    """Return whether a running program of any worker still publishes the port."""
    if not published.programs.isdisjoint(worker.programs):
        return True
    return not worker.is_only_worker and any(
        record["worker"] != worker.settings.index
        and pack(record["vip"]) == published.vip
        and _publishes(worker, number, published)
        for number, record in worker.table.programs().items()
    )


def _network(worker: Worker, published: PublishedPort) -> ProgramNetwork:
    program = worker.programs.get(published.engine_program)
    return HOST_NETWORK if program is None else program.network


def _is_backend(worker: Worker, row: Service, published: PublishedPort) -> bool:
    if not published.engine_program:
        return row.state in OPEN and published.endpoint.is_for(row) and _publishes(worker, row.program, published)
    network = _network(worker, published)
    return (
        row.program == published.engine_program
        and (row.state in OPEN or network.ignores_health())
        and published.endpoint in network.addresses_to_expose(row)
    )


def _publishes(worker: Worker, number: int, published: PublishedPort) -> bool:
    """Return whether a program, of any worker, has published its service at this port of the host."""
    program = worker.programs.get(number)
    if program is not None:
        exposures = program.options.expose
    else:
        record = worker.table.program(number)
        exposures = tuple(Exposure(*item) for item in record["options"].get("expose", ())) if record is not None else ()
    return any(published.endpoint in exposure.places() for exposure in exposures)
