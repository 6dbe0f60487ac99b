"""Accepts clients at the ports of `--open`, peeks at their Host header, and hands each to a program of that name.

The supervisor binds such a port and listens. Every worker with a program that opened it accepts there, for all names.
No data is consumed, so the program reads the whole request. A client that cannot be delivered gets an HTTP error.
A `row` describes a listener, and a `Note` has the virtual addresses that its program will see.
"""

from __future__ import annotations

import _socket
import os
import select
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from socket import MSG_DONTWAIT, MSG_NOSIGNAL, MSG_PEEK, SHUT_WR, SO_LINGER, SOL_SOCKET
from typing import NamedTuple

from appswitch.linux.acceptor import Acceptor
from appswitch.linux.view import view
from appswitch.model import opening, opening_http
from appswitch.model.address import pack
from appswitch.model.exposure import PublishedSocket
from appswitch.model.link_names import SUFFIX, link_label
from appswitch.model.opening import Opening
from appswitch.model.opening_http import MAX_HEAD, BadRequest, HttpError, host_of
from appswitch.model.service import Service
from appswitch.model.states import OPEN
from appswitch.peer.handoff import Note
from appswitch.peer.tcp import END_AT_CLOSE, reset_on_close, socket_of
from appswitch.table.ends import INGRESS
from appswitch.trap.inbound.ingress_delivery import deliver
from appswitch.trap.worker import Worker

#: Seconds that a client may spend in each stage: sending its header, waiting for queue space, and reading an error.
TIMEOUT = 10.0
#: The maximum number of clients in each stage, for each worker.
MAX_WAITING = 256
#: Edge-triggered, because bytes that were only peeked at keep a socket readable.
_MORE_DATA = select.EPOLLIN | select.EPOLLRDHUP | select.EPOLLET
_HANGUP = select.EPOLLRDHUP | select.EPOLLHUP | select.EPOLLERR


class _Target(NamedTuple):
    program: int
    vip: bytes
    opening: Opening


@dataclass(slots=True, eq=False)
class _Client:
    sock: _socket.socket
    address: bytes
    port: int
    host_port: int
    host: str = ""
    wants_body: bool = True
    handle: int = 0  # of its watch in the event loop
    timer: int = 0


#: The clients in one stage, oldest first.
_Stage = dict[_Client, None]


class OpenedPorts:
    """The ports that this worker's programs have opened, and the clients accepted there but not yet delivered."""

    def __init__(self, worker: Worker) -> None:
        self._worker, self._events = worker, worker.events
        #: Each port's acceptor, and the programs that have opened it.
        self._ports: dict[PublishedSocket, tuple[Acceptor, set[int]]] = {}
        self._reading: _Stage = {}
        self._queued: _Stage = {}
        self._refused: _Stage = {}
        #: The programs by host port and name, as of the table's `_version`.
        self._targets: dict[int, dict[str, list[_Target]]] = {}
        self._version = -1

    def add(self, number: int, endpoint: PublishedSocket, fd: int) -> None:
        """Take ownership of `fd` for program `number`. It replaces an earlier socket, which may have been shut down."""
        acceptor = Acceptor(self._events, fd, lambda new, _: self.admit(new), self._worker.handle_fd_shortage)
        earlier_programs = self._close_port(endpoint) if endpoint in self._ports else set()
        self._ports[endpoint] = acceptor, earlier_programs | {number}
        acceptor.start()

    def forget(self, number: int) -> None:
        """Remove a program that has exited. Accepted clients stay, because they may be for another program."""
        for endpoint, (_, programs) in list(self._ports.items()):
            programs.discard(number)
            if not programs:
                self._close_port(endpoint)

    def program_at(self, host_port: int) -> int | None:
        """Return any program of this worker that has opened the port."""
        return next((min(programs) for at, (_, programs) in self._ports.items() if at.host_port == host_port), None)

    def _close_port(self, endpoint: PublishedSocket) -> set[int]:
        """Close a port, and return the programs that had opened it."""
        acceptor, programs = self._ports.pop(endpoint)
        acceptor.stop()
        os.close(acceptor.fd)
        return programs

    def admit(self, fd: int) -> None:
        """Take ownership of a connection from which nothing has been read."""
        sock = socket_of(fd)
        try:
            address, port = view(fd).getpeername()[:2]  # `sock` would truncate an IPv6 address
        except OSError:  # the client has reset it
            sock.close()
            return
        client = _Client(sock, pack(address), port, view(fd).getsockname()[1])
        if not self._peek(client, events=0):
            self._enter(self._reading, client, self._close)
            client.handle = self._events.watch(sock.fileno(), lambda events: self._peek(client, events), _MORE_DATA)

    def undelivered(self) -> list[tuple[int, int]]:
        """Return the host port and the descriptor of each client that another worker could `admit`."""
        return [(client.host_port, client.sock.fileno()) for client in (*self._queued, *self._reading)]

    # stages -----------------------------------------------------------------------------------------

    def _enter(self, stage: _Stage, client: _Client, on_timeout: Callable[[_Client], None]) -> None:
        """Add a client to a stage. If that is full, its oldest client times out early, so idle ones block nobody."""
        if len(stage) >= MAX_WAITING:
            on_timeout(next(iter(stage)))
        stage[client] = None
        client.timer = self._events.call_later(TIMEOUT, lambda: on_timeout(client))

    def _leave(self, client: _Client) -> None:
        for stage in (self._reading, self._queued, self._refused):
            stage.pop(client, None)
        self._events.cancel(client.timer)
        self._events.unwatch(client.sock, client.handle)

    def _close(self, client: _Client) -> None:
        self._leave(client)
        client.sock.close()

    # the header -------------------------------------------------------------------------------------

    def _peek(self, client: _Client, events: int) -> bool:
        """Route or refuse a client by the data so far. Returns False if more is needed."""
        try:
            data = client.sock.recv(MAX_HEAD, MSG_PEEK | MSG_DONTWAIT)
        except BlockingIOError:
            return False
        except OSError:
            data = b""
        if not data:
            self._close(client)
            return True
        client.wants_body = not data.startswith(b"HEAD ")
        try:
            host = host_of(data)
        except BadRequest as error:
            self._refuse(client, HttpError(error.status, str(error)))
            return True
        if host is not None:
            client.host = host
            self._leave(client)
            self._route(client)
        elif events & _HANGUP:
            self._refuse(client, HttpError(400, "The request ended before its Host header: send a complete one."))
        return host is not None or bool(events & _HANGUP)

    # delivery ---------------------------------------------------------------------------------------

    def _names_at(self, host_port: int) -> dict[str, list[_Target]]:
        """Return the programs of all workers that have opened this port, by name."""
        table = self._worker.table
        if (version := table.version()) != self._version:
            self._targets, self._version = {}, version
            for number, record in table.programs().items():
                for entry in map(Opening._make, record["options"].get("open", ())):
                    targets = self._targets.setdefault(entry.host_port, {}).setdefault(record["name"], [])
                    targets.append(_Target(number, pack(record["vip"]), entry))
        return self._targets.get(host_port, {})

    def _listeners(self, targets: list[_Target]) -> list[Service]:
        openings = {target.program: target.opening for target in targets}
        return [
            row
            for vip, port in sorted({(target.vip, target.opening.port) for target in targets})
            for row in self._worker.table.lookup(vip, port)[0]
            if not row.remote and row.state in OPEN and row.program in openings and openings[row.program].is_for(row)
        ]

    def _route(self, client: _Client) -> None:
        names, name = self._names_at(client.host_port), client.host.removesuffix(SUFFIX)
        if name != client.host and name not in names:
            name = next((other for other in names if link_label(other) == name), name)
        if name == client.host or name not in names:
            self._refuse(client, opening_http.unknown_host(client.host, client.host_port, names))
            return
        rows = self._listeners(names[name])
        allowed = self._worker.flows.admit_outsider(client.address, rows)
        if rows and not allowed:
            self._refuse(client, opening_http.denied(name))
            return
        if (full := self._deliver(client, allowed)) is None:  # delivered
            self._leave(client)
        elif not full:  # no listener is open
            self._refuse(client, opening_http.not_listening(name, (target.opening.port for target in names[name])))
        else:
            if client not in self._queued:
                self._enter(self._queued, client, self._refuse_overloaded)
            self._worker.backlog_waiters.wait(full[0].cookie, lambda: self._retry(client))

    def _deliver(self, client: _Client, rows: list[Service]) -> list[Service] | None:
        """Return None if delivered, else the listeners with full queues. Tries the most specific listeners first."""

        def note_for(row: Service) -> Note:
            peer, local = opening.visible_addresses(row, client.address)
            return Note(INGRESS, peer, client.port, local, row.port)

        balancer = self._worker.balancer
        reset_on_close(client.sock)  # accept() undoes this
        while ordered := balancer.order_for(opening.best_listeners(rows, client.address), client.address):
            balancer.count(ordered)
            full = deliver(self._worker, client.sock, client.address, ordered, note_for)
            if full is None or full:  # otherwise all of these have closed, so try the next best
                return full
            rows = [row for row in rows if row not in ordered]
        return []

    def _retry(self, client: _Client) -> None:
        if client in self._queued:
            self._route(client)

    def _refuse_overloaded(self, client: _Client) -> None:
        self._refuse(client, opening_http.overloaded(client.host.removesuffix(SUFFIX)))

    # errors -----------------------------------------------------------------------------------------

    def _refuse(self, client: _Client, error: HttpError) -> None:
        """Respond, then read until the client closes. Closing with unread data would reset it, and lose the error."""
        self._leave(client)
        self._worker.counters.add("exposed_refused")
        sock = client.sock
        with suppress(OSError):  # the client is gone, which `_discard` notices
            sock.setsockopt(SOL_SOCKET, SO_LINGER, END_AT_CLOSE)
            sock.send(error.encode(with_body=client.wants_body), MSG_DONTWAIT | MSG_NOSIGNAL)
            sock.shutdown(SHUT_WR)
        self._enter(self._refused, client, self._close)
        client.handle = self._events.watch(sock.fileno(), lambda _: self._discard(client))

    def _discard(self, client: _Client) -> None:
        try:
            if client.sock.recv(1 << 16, MSG_DONTWAIT):
                return
        except BlockingIOError:
            return
        except OSError:
            pass
        self._close(client)
