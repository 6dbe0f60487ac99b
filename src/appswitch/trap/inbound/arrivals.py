"""Connections of other hosts, from a service's real port to its program: read their header, check it, bring them in.

A connection is the program's only when its header is known to be good, so nobody without an identity wakes a program.
"""

from __future__ import annotations

import _socket
import logging
import os
import resource
import time
from collections.abc import Callable
from functools import partial

from appswitch.header import proxy2
from appswitch.header.connection import Header, pattern, verify
from appswitch.header.keys import KeyRing
from appswitch.header.refused import Refused, Truncated
from appswitch.linux.acceptor import Acceptor
from appswitch.model.address import pack, show
from appswitch.model.flow import to_instance
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import caller
from appswitch.model.service import TCP
from appswitch.peer.handoff import Note
from appswitch.peer.header_reader import MAX_WAITING, HeaderReader, Inbound
from appswitch.peer.source_check import check_source
from appswitch.peer.tcp import reset, socket_of
from appswitch.table.ends import INGRESS, REMOTE
from appswitch.trap import core, memory
from appswitch.trap.calls import accept
from appswitch.trap.inbound import real_port
from appswitch.trap.sockets import Admitted, Listener
from appswitch.trap.worker import Worker

log = logging.getLogger("appswitch.worker")

#: Seconds that a connection waits for room in the server's queue.
ROOM_TIME = 5.0
#: Connections without a header that one listener lets wait.
WAITING = 128
#: Connections that wait for room in one listener's queue; the next is reset.
QUEUED = 128

_ADMITTED_KEPT = 1024


class Arrivals:
    """Those of one worker. `admit` takes a connection from a listener's real port, with its other end's address."""

    def __init__(self) -> None:
        self.headers = HeaderReader(min(MAX_WAITING, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 8), WAITING)
        self._queued: dict[int, int] = {}
        #: Handles a readable real port. The compiled core replaces it, and calls `take` for what it declines.
        self.on_ready: Callable[[Worker, Listener], None] = self.take

    def new_acceptor(self, worker: Worker, listener: Listener) -> Acceptor:
        """Return an acceptor that admits the connections to the listener's real port."""

        def on_accept(fd: int, address: tuple[str, int]) -> None:
            self.admit(worker, listener, socket_of(fd), address[:2])

        on_ready = partial(self.on_ready, worker, listener)
        return Acceptor(worker.events, listener.real, on_accept, worker.handle_fd_shortage, on_ready=on_ready)

    def take(self, worker: Worker, listener: Listener) -> None:
        """Admit the connections that wait at a listener's real ports."""
        for acceptor in (listener.former, listener.acceptor):
            if acceptor is not None:
                acceptor.accept_pending()

    def admit(
        self, worker: Worker, listener: Listener, sock: _socket.socket, address: tuple[str, int], received: bytes = b""
    ) -> None:
        """Begin with a connection; it is ours from now on. `received`: what a previous worker read of its header."""
        if worker.hosts.ring is None:
            real_port.turn_away(worker.counters, listener, sock, address)
            return
        if memory.monitor.is_low():
            reset(sock)
            return
        parse, rejected = partial(_verify, worker, listener, address[0]), partial(_log_rejection, listener, address)
        authorize = partial(self._authorize, worker, listener, sock, address)
        self.headers.read(Inbound(worker, sock, parse, authorize, rejected, listener.cookie, received))

    def _authorize(
        self, worker: Worker, listener: Listener, sock: _socket.socket, address: tuple[str, int], header: Header | None
    ) -> None:
        ring = worker.hosts.ring
        if header is None or ring is None:
            real_port.turn_away(worker.counters, listener, sock, address)
            return
        if listener.windows.full:
            worker.listeners.real_ports.renew_epoch(listener)
        version, access = worker.table.version(), worker.table.policy.access()
        client = caller(header.party, header.client, header.tags, listener.row.vip)
        verdict = access.verdict(client, access.party(listener.row), header.server_port, TCP)
        if not verdict.allowed:
            _deny(worker, listener, header, client, verdict.rule)
            reset(sock)
            return
        worker.flows.audit(verdict, client, 0, listener.row.label, (header.server, header.server_port))
        if core.unavailable_reason() is None and not verdict.audit:
            _remember(listener, header, ring, version, address[0] if worker.table.trust.authority() else None)
        if listener.row.uid != os.geteuid():
            os.fchown(sock.fileno(), listener.row.uid, -1)  # for rules that go by a socket's user
        note = Note(
            INGRESS if client.outside else REMOTE, header.client, header.client_port, header.server, header.server_port
        )
        self.bring(worker, listener, sock, note)

    def bring(self, worker: Worker, listener: Listener, sock: _socket.socket, note: Note) -> None:
        """A connection that is let in: to a call that waits or into the queue; a full one is given time."""
        if not _bring(worker, listener, sock, note):
            self._queue(worker, listener, sock, note)

    def _queue(self, worker: Worker, listener: Listener, sock: _socket.socket, note: Note) -> None:
        cookie = listener.cookie
        queued = self._queued.get(cookie, 0)
        if queued >= QUEUED:
            _turn_off(worker, sock)
            return
        self._queued[cookie] = queued + 1
        deadline = time.monotonic() + ROOM_TIME

        def again() -> None:
            if not _bring(worker, listener, sock, note):
                if time.monotonic() < deadline:
                    worker.backlog_waiters.hold(listener.row, sock.fileno(), note, again)
                    return
                _turn_off(worker, sock)
            self._queued[cookie] -= 1
            if not self._queued[cookie]:
                del self._queued[cookie]

        worker.backlog_waiters.hold(listener.row, sock.fileno(), note, again)


def _verify(worker: Worker, listener: Listener, source: str, data: bytes) -> tuple[int, Header | None]:
    """The header is None if the listener no longer takes connections from other hosts."""
    size, ring = proxy2.size(data), worker.hosts.ring
    if len(data) < size:
        raise Truncated(size)
    if ring is None or listener.row.state != "up":
        return size, None
    program = worker.programs.get(listener.row.program)
    sandbox = None if program is None or program.engine is None else worker.table.sandboxes.of(program.engine.container)
    header = verify(data[:size], ring, listener.row, listener.windows, sandbox)
    check_source(worker.table, source, header.party)
    return size, header


def _log_rejection(listener: Listener, address: tuple[str, int], refused: Refused) -> None:
    service = listener.row.name or show(listener.row.vip, listener.row.port)
    log.info("a connection from %s:%s to the real port of %s was closed: %s", *address, service, refused)


def _remember(listener: Listener, header: Header, ring: KeyRing, version: int, source: str | None) -> None:
    """Let the compiled core admit the next headers of this client, until the table is written again."""
    client, _, server, port, tags, instance, epoch, sender, _, party = header
    if epoch != listener.row.epoch:
        return  # it was the last of its epoch
    if len(listener.admitted) >= _ADMITTED_KEPT:
        listener.admitted.clear()
    key = pattern(ring, client, server, port, tags, instance, epoch, sender, party)
    listener.admitted[key] = Admitted(header, listener.row, version, int.from_bytes(pack(source)[-4:]) if source else 0)


def _bring(worker: Worker, listener: Listener, sock: _socket.socket, note: Note) -> bool:
    """False when there is no room now; else the connection has been dealt with."""
    try:
        accept.deliver(worker, listener, sock.fileno(), note)
    except BlockingIOError:
        return False
    except OSError:
        worker.listeners.refused(listener.row)
        reset(sock)  # closed meanwhile: as natively
        return True
    worker.counters.add("arrived")
    sock.close()
    return True


def _turn_off(worker: Worker, sock: _socket.socket) -> None:
    worker.counters.add("backlog_full")
    reset(sock)


def _deny(worker: Worker, listener: Listener, header: Header, client: Party, rule: str) -> None:
    row, client = listener.row, worker.flows.named(client, header.client)
    service = row.label or show(row.vip, row.port)
    worker.flows.denied(client, service, (header.server, header.server_port), rule, to_instance(client.label, row))
