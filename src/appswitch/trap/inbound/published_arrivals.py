"""Published ports of this host: whoever connects to one comes to the service's program.

The accepted socket itself is brought to the program's listener, as those of other hosts are: no proxy, and the client's
address is seen. `--expose` is the permission, unless a policy forbids it: a client from outside has no tags.

A port is listened to while a listener of one of its programs takes connections, and shut down otherwise: it stays bound
then (`switch.published_ports`). When all queues are full no more is taken from it, so that the kernel's own queue fills
and clients see what they would see natively.

A container's ports are published in its engine's namespace, too: each is bound there while the program listens.
"""

from __future__ import annotations

import _socket
import contextlib
import logging
import os
import socket
from collections.abc import Iterator
from functools import partial
from socket import SO_REUSEADDR, SOL_SOCKET

from appswitch.linux.acceptor import Acceptor
from appswitch.linux.sockopt import SO_ACCEPTCONN
from appswitch.linux.view import View, release, view
from appswitch.model.address import pack
from appswitch.model.containers.container import Container
from appswitch.model.exposure import PATIENCE, Place, seen_as, unanswered
from appswitch.model.service import TCP, Service
from appswitch.model.states import OPEN
from appswitch.peer.handoff import Note
from appswitch.peer.tcp import reset, reset_when_lost, socket_of
from appswitch.table.ends import INGRESS
from appswitch.trap.inbound import engine_ports
from appswitch.trap.inbound.ingress_delivery import deliver
from appswitch.trap.options import ProgramOptions
from appswitch.trap.program import TrappedProgram
from appswitch.trap.worker import Worker

log = logging.getLogger("appswitch.worker")

_BACKLOG = 1024

Taken = tuple[_socket.socket, str, int]
"""A connection, and the address and port of its other end."""


class PublishedPort:
    """A published port, shared by this worker's programs that publish it.

    `held`: a connection that was taken when every queue was full; `held_for`: an instance of this worker that may get
    it. `only`: the program in whose engine's namespace the port is; 0 for one of the host's.
    """

    __slots__ = ("acceptor", "held", "held_for", "only", "place", "programs", "seen", "sock", "takers", "vip")
    acceptor: Acceptor

    def __init__(self, place: Place, vip: bytes, fd: int, only: int = 0) -> None:
        self.place, self.vip, self.only = place, vip, only
        self.sock: View = view(fd)
        self.programs: set[int] = set()
        self.held: Taken | None = None
        self.held_for: tuple[Service, Note] | None = None
        self.seen = -1
        self.takers: list[Service] = []

    @property
    def listens(self) -> bool:
        return bool(self.sock.getsockopt(SOL_SOCKET, SO_ACCEPTCONN))


class PublishedPorts:
    """The published ports of one worker's programs."""

    def __init__(self) -> None:
        self._gates: dict[tuple[bytes, Place, int], PublishedPort] = {}

    def publish(self, worker: Worker, program: TrappedProgram, ports: dict[Place, int]) -> None:
        """A program's ports, as sockets that are bound and ours from now on; its listeners may be there already."""
        for place, fd in ports.items():
            key = program.identity.vip, place, 0
            gate = self._gates.get(key)
            if gate is None:
                gate = self._add(worker, PublishedPort(place, program.identity.vip, fd))
            else:
                os.close(fd)
            gate.programs.add(program.number)
            gate.seen = -1
            self._open_or_shut(worker, gate)
        if program.engine is not None:
            for row in worker.table.services(program.number, TCP):
                self.changed(worker, row)
        if ports:
            worker.events.call_later(PATIENCE, lambda: _tell_of_unanswered(worker, program))

    def forget(self, worker: Worker, program: TrappedProgram) -> None:
        """It has ended, and its rows are gone."""
        for gate in [gate for gate in self._gates.values() if program.number in gate.programs]:
            gate.programs.discard(program.number)
            if not gate.programs:
                self._close(worker, gate)

    def held(self) -> Iterator[tuple[int, Service, Note]]:
        """The descriptors of the connections that wait for room."""
        for gate in self._gates.values():
            if gate.held and gate.held_for:
                yield gate.held[0].fileno(), *gate.held_for

    def _add(self, worker: Worker, gate: PublishedPort) -> PublishedPort:
        on_accept, update = partial(self._on_accept, worker, gate), partial(self._open_or_shut, worker, gate)
        gate.acceptor = Acceptor(
            worker.events, gate.sock.fileno(), on_accept, worker.handle_fd_shortage, on_shutdown=update
        )
        self._gates[gate.vip, gate.place, gate.only] = gate
        return gate

    def _close(self, worker: Worker, gate: PublishedPort) -> None:
        del self._gates[gate.vip, gate.place, gate.only]
        gate.programs.clear()
        self._unwatch(worker, gate)
        if gate.held is not None:
            gate.held[0].close()
        release(gate.sock)

    def changed(self, worker: Worker, row: Service) -> None:
        """A listener has come or gone."""
        self._bind_for_container(worker, row)
        for gate in [gate for gate in self._gates.values() if gate.vip == row.vip and gate.place.port == row.port]:
            self._open_or_shut(worker, gate)

    def _bind_for_container(self, worker: Worker, row: Service) -> None:
        program = worker.programs.get(row.program)
        if program is None or program.engine is None:
            return
        for place in engine_ports.places(program.engine.container, row):
            key = row.vip, place, row.program
            if key not in self._gates:
                try:
                    self._add(worker, PublishedPort(place, row.vip, program.engine.bind(place), row.program))
                except OSError as error:
                    log.error("%s of %s is not open at its engine's address: %s", place, row.name, error.strerror)
                else:
                    self._gates[key].programs.add(row.program)

    # open or shut -----------------------------------------------------------------------------------

    def _open_or_shut(self, worker: Worker, gate: PublishedPort) -> None:
        """Listen, and take what comes, while one of ours takes it; shut when nobody does, in other workers neither."""
        if not gate.programs:
            return  # closed meanwhile
        takers = self._takers(worker, gate)
        if any(worker.listeners.get(row.cookie) for row in takers):
            if self._listen(gate) and gate.held is None:
                gate.acceptor.start()
                worker.listeners.sweep_continuously = True
            return
        if gate.only:
            self._close(worker, gate)
            return
        self._unwatch(worker, gate)
        if takers or not gate.listens:
            return
        with contextlib.suppress(OSError):
            gate.sock.shutdown(socket.SHUT_RDWR)
        if _is_reserved(worker, gate):  # else whoever comes next may have it at once
            gate.sock.setsockopt(SOL_SOCKET, SO_REUSEADDR, 0)
        if self._takers(worker, gate):  # another worker's, which began to listen in this very moment
            self._listen(gate)

    def _takers(self, worker: Worker, gate: PublishedPort) -> list[Service]:
        """The listeners that connections may go to."""
        version = worker.table.version()
        if version != gate.seen:
            rows, _ = worker.table.lookup(gate.vip, gate.place.port)
            rows = [row for row in rows if not row.remote and _takes(worker, row, gate)]
            gate.takers = rows if gate.only else gate.place.select(rows)
            gate.seen = version
        return gate.takers

    def _listen(self, gate: PublishedPort) -> bool:
        if gate.listens:
            return True
        try:
            # connections that it had before do not count; while it listens nobody else can bind it anyhow
            gate.sock.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1)
            gate.sock.listen(_BACKLOG)
        except OSError as error:
            log.error("the published port %s cannot be opened: %s", gate.place, error.strerror)
            return False
        return True

    def _unwatch(self, worker: Worker, gate: PublishedPort) -> None:
        gate.acceptor.stop()
        worker.listeners.sweep_continuously = any(gate.acceptor.started for gate in self._gates.values())

    # they come --------------------------------------------------------------------------------------

    def _on_accept(self, worker: Worker, gate: PublishedPort, fd: int, address: tuple[str, int]) -> None:
        sock = socket_of(fd)
        reset_when_lost(sock)
        self._admit(worker, gate, (sock, address[0], address[1]))

    def _admit(self, worker: Worker, gate: PublishedPort, taken: Taken) -> bool:
        """Bring it to an instance. False when there is no room now: then it is held, and no other taken meanwhile."""
        sock, host, port = taken
        client = pack(host)
        gate.held_for = None
        takers = self._takers(worker, gate)
        container = _container(worker, gate)
        if takers:
            if container is None:
                takers = worker.flows.admit_outsider(client, takers)
            else:
                takers = engine_ports.admit(worker, container, sock, (client, port), takers)
            if not takers:
                reset(sock)
                return True
        ordered = worker.balancer.order_for(takers, client)
        if container is not None and container.in_pod:
            ordered = ordered or takers  # drained, but the kubelet would restart it if its probes failed
        worker.balancer.count(ordered)

        def note_for(row: Service) -> Note:
            own = (
                seen_as(row, client) if container is None else engine_ports.local_address(container, row, sock, client)
            )
            return Note(INGRESS, client, port, own, row.port)

        full = deliver(worker, sock, client, ordered, note_for)
        if full is None:
            return True
        if full:
            gate.held = taken
            gate.held_for = next(((row, note_for(row)) for row in full[::-1] if worker.listeners.get(row.cookie)), None)
            self._unwatch(worker, gate)
            worker.backlog_waiters.wait(full[0].cookie, lambda: self._go_on(worker, gate))
            return False
        worker.counters.add("exposed_refused")
        reset(sock)
        self._open_or_shut(worker, gate)
        return True

    def _go_on(self, worker: Worker, gate: PublishedPort) -> None:
        if not gate.programs:
            return  # forgotten meanwhile
        if gate.held is not None:
            held, gate.held = gate.held, None
            if not self._admit(worker, gate, held):
                return
        self._open_or_shut(worker, gate)


def _tell_of_unanswered(worker: Worker, program: TrappedProgram) -> None:
    """A port that is published and not served is a mistake more often than not."""
    if worker.programs.get(program.number) is program:
        problem = unanswered(program.options.expose, worker.table.services(program.number))
        if problem is not None:
            log.warning("%s (program %d): %s", program.identity.label, program.number, problem)


def _is_reserved(worker: Worker, gate: PublishedPort) -> bool:
    """Does a running program of any worker still publish the port?"""
    if not gate.programs.isdisjoint(worker.programs):
        return True
    return not worker.alone and any(
        record["worker"] != worker.settings.index
        and pack(record["vip"]) == gate.vip
        and _publishes(worker, number, gate)
        for number, record in worker.table.programs().items()
    )


def _container(worker: Worker, gate: PublishedPort) -> Container | None:
    program = worker.programs.get(gate.only)
    return None if program is None or program.engine is None else program.engine.container


def _takes(worker: Worker, row: Service, gate: PublishedPort) -> bool:
    if not gate.only:
        return row.state in OPEN and gate.place.is_for(row) and _publishes(worker, row.program, gate)
    container = _container(worker, gate)
    return (
        container is not None
        and row.program == gate.only
        and (row.state in OPEN or container.in_pod)  # Kubernetes decides when a pod gets connections
        and gate.place in engine_ports.places(container, row)
    )


def _publishes(worker: Worker, number: int, gate: PublishedPort) -> bool:
    """Has this program, of this worker or another, published its service here?"""
    if gate.only:
        return number == gate.only
    program = worker.programs.get(number)
    if program is not None:
        exposures = program.options.expose
    else:
        record = worker.table.program(number)
        exposures = ProgramOptions.from_message(record["options"]).expose if record is not None else ()
    return any(gate.place in exposure.places() for exposure in exposures)
