"""Admits connections from other hosts at a listener's *real port*, the TCP port of this host that stands for it.

Each starts with a header that has the client's identity, authenticated by a key of the cluster (`ring`). Only after the
header is verified and policy allows it does the program get the socket, with its virtual addresses. Replays are
detected by the listener's `windows` of counters, which start anew with each *epoch*, a random id in the header. A
listener's `row` is its entry in the service table. Once it has closed, its connections go to its `successors`.

While the listener's queue is full (`full_listeners`), the real port ignores new clients, whose connects thus stay in
progress. While a connection waits for space there, the port does not accept either. Those that it has already completed
then wait in the kernel, and their headers are verified and judged by the policy when their turn comes.

A connection's header must arrive within 10 seconds, or 130 if its address has sent a valid one before.

At most `MAX_HEADERLESS` connections wait for their header at a listener. Those from hosts that have already sent a
valid header may number `MAX_LATE_HEADERS` in a worker, or a quarter of its limit of open files. At either limit, the
oldest is closed.
"""

import _socket
import logging
import os
import resource
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any
from weakref import WeakSet

from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.sockets import handshake_pause
from appswitch.linux.sockets.tcp import is_reset_and_empty, reset, socket_of
from appswitch.model.address import pack, show
from appswitch.model.apps import app_tags
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import remote_client
from appswitch.model.service import TCP, Service
from appswitch.model.states import DOWN
from appswitch.model.telemetry.flow import to_instance
from appswitch.peer import handoff, singleton_mark
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.peer.header import proxy2
from appswitch.peer.header.connection import Header, pattern, verify
from appswitch.peer.header.keys import KeyRing
from appswitch.peer.header.refused import HeaderRefused, Truncated
from appswitch.peer.header_reader import MAX_WAITING, HeaderReader, Inbound
from appswitch.peer.source_check import check_source
from appswitch.table.connections.ends import INGRESS, REMOTE
from appswitch.table.telemetry.outcomes import named
from appswitch.trap import core, memory
from appswitch.trap.calls import accept
from appswitch.trap.inbound import successors
from appswitch.trap.inbound.full_listeners import FullListeners
from appswitch.trap.sockets import Admitted, Listener
from appswitch.trap.worker import Worker
from appswitch.util.limits.bounded_dict import BoundedDict
lazy from appswitch.trap.inbound import header_first

log = logging.getLogger("appswitch.worker")

#: The maximum number of strangers' connections at one listener that have not sent their header.
MAX_HEADERLESS = 128
#: The same for a whole worker's connections from *known hosts*, the addresses that have sent it a valid header. They
#: may also take no more than a quarter of the worker's limit of open files.
MAX_LATE_HEADERS = 8192
#: Seconds for their headers. TCP repeats one that a full queue has dropped after at most 120 s, and the handshake may
#: complete long before that.
LATE_HEADER_TIMEOUT = 130.0
_MAX_KNOWN_HOSTS = 4096


class Arrivals:
    """The connections from other hosts that one worker has accepted, but not yet delivered."""

    def __init__(self, full_listeners: FullListeners) -> None:
        self._full_listeners = full_listeners
        max_fds, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        self._from_strangers = HeaderReader(min(MAX_WAITING, max_fds // 8), MAX_HEADERLESS)
        max_late = min(MAX_LATE_HEADERS, max_fds // 4)
        self._from_known_hosts = HeaderReader(max_late, max_late, LATE_HEADER_TIMEOUT)
        self._known_hosts = BoundedDict[str, None](_MAX_KNOWN_HOSTS)
        #: The number of connections that wait for queue space, by their listener's cookie.
        self._queued: Counter[int] = Counter()
        #: The real ports whose listeners have had a full queue.
        self._crowded = WeakSet[Acceptor]()
        #: The real ports whose queues may have sockets that are still paused (`handshake_pause`).
        self._recently_paused = WeakSet[Acceptor]()
        #: Handles a readable real port. The C extension (`core`) replaces it, and calls `take` for what it declines.
        self.on_ready: Callable[[Worker, Listener], None] = self.take

    def headerless(self) -> list[Inbound[Any]]:
        """Return the connections whose headers are incomplete."""
        return [*self._from_strangers.waiting, *self._from_known_hosts.waiting]

    def new_acceptor(self, worker: Worker, listener: Listener) -> Acceptor:

        def on_accept(fd: int, address: tuple[str, int]) -> None:
            self.admit(worker, listener, socket_of(fd), address[:2])

        on_ready = partial(self.on_ready, worker, listener)
        fd = listener.real_port_fd
        acceptor = Acceptor(worker.events, fd, on_accept, worker.handle_fd_shortage, on_ready=on_ready)
        if worker.hosts.node.host:
            if handshake_pause.is_paused(fd) or handoff.poll_now(fd):  # it comes from another worker
                self._set_paused(listener, acceptor, False)
            self._full_listeners.watch(worker, listener)
        return acceptor

    def pause_if_full(self, listener: Listener, is_full: bool) -> None:
        """Let a listener's real ports ignore new clients if its queue is full, and otherwise admit them."""
        if is_full:
            listener.full_at = time.monotonic()
        for acceptor in _acceptors(listener):
            if is_full != handshake_pause.is_paused(acceptor.fd):
                self._set_paused(listener, acceptor, is_full)

    def _set_paused(self, listener: Listener, acceptor: Acceptor, should_pause: bool) -> None:
        handshake_pause.set_paused(acceptor.fd, should_pause)
        self._recently_paused.add(acceptor)
        listener.admitted.clear()  # the C extension does not release the sockets that it accepts

    def _may_have_paused_sockets(self, listener: Listener) -> bool:
        """Return whether a socket that is accepted at one of the listener's real ports may need to be released."""
        recent = [acceptor for acceptor in _acceptors(listener) if acceptor in self._recently_paused]
        if any(handshake_pause.is_paused(acceptor.fd) or handoff.poll_now(acceptor.fd) for acceptor in recent):
            return True
        self._recently_paused.difference_update(recent)
        return False

    def take(self, worker: Worker, listener: Listener) -> None:
        """Admit the connections that wait at a listener's real port, and at its previous one if that is still open."""
        for acceptor in _acceptors(listener):
            acceptor.accept_pending()

    def take_all(self, worker: Worker) -> None:
        """Admit all that wait at the real ports, which are about to close, even if their listeners are full."""
        for listener in filter(None, map(worker.listeners.get, list(self._queued))):
            for acceptor in _acceptors(listener):
                acceptor.accept_all()

    def admit(
        self, worker: Worker, listener: Listener, sock: _socket.socket, address: tuple[str, int], received: bytes = b""
    ) -> None:
        """Take ownership of a connection, and read its header. `received` is what a previous worker has read of it."""
        handshake_pause.resume(sock.fileno())
        if worker.hosts.ring is None:
            _reject_unidentified(worker, listener, sock, address)
            return
        if memory.monitor.is_low():
            reset(sock)
            return
        parse, rejected = partial(_verify, worker, listener, address[0]), partial(_log_rejection, listener, address)
        authorize = partial(self._authorize, worker, listener, sock, address)
        reader = self._from_known_hosts if address[0] in self._known_hosts else self._from_strangers
        reader.read(Inbound(worker, sock, parse, authorize, rejected, listener.cookie, received))

    def _authorize(
        self, worker: Worker, listener: Listener, sock: _socket.socket, address: tuple[str, int], header: Header | None
    ) -> None:
        """Apply policy to a verified header, and deliver the connection if it is allowed."""
        ring = worker.hosts.ring
        if header is None or ring is None:
            _reject_unidentified(worker, listener, sock, address)
            return
        self._known_hosts[address[0]] = None
        client = _client_of(header, listener)
        kind = INGRESS if client.outside else REMOTE
        addresses = ConnectionAddresses(kind, header.client, header.client_port, header.server, header.server_port)
        if listener.row.state == DOWN:
            self.deliver(worker, listener, sock, addresses, header)
            return
        if listener.windows.full:
            worker.listeners.real_ports.renew_epoch(listener)
        version, access = worker.table.version(), worker.table.policy.access()
        verdict = access.verdict(client, access.party(listener.row), header.server_port, TCP)
        if not verdict.allowed:
            _deny(worker, listener, header, client, verdict.rule)
            reset(sock)
            return
        worker.flows.audit(verdict, client, 0, listener.row.label, (header.server, header.server_port))
        if singleton := app_tags.singleton_label(header.tags):
            singleton_mark.put(sock.fileno(), singleton)  # the C extension does not, so it must not admit this client
        elif core.unavailable_reason() is None and not verdict.audit and not self._may_have_paused_sockets(listener):
            _cache_admission(listener, header, ring, version, address[0] if worker.table.trust.authority() else None)
        if listener.row.uid != os.geteuid():
            os.fchown(sock.fileno(), listener.row.uid, -1)  # for `ss`, and for routing rules by user
        self.deliver(worker, listener, sock, addresses, header)

    def deliver(
        self,
        worker: Worker,
        listener: Listener,
        sock: _socket.socket,
        addresses: ConnectionAddresses,
        header: Header | None = None,
    ) -> None:
        """Deliver an admitted connection. If the listener's queue is full, stop accepting until there is space.

        `header` is any header of the same client. It is None if a previous worker has admitted the connection.
        """
        if (full := _try_deliver(worker, listener, sock, addresses, header)) is None:
            return
        self._queued[listener.cookie] += 1
        listener.full_at = time.monotonic()
        for acceptor in _acceptors(listener):
            acceptor.stop()
            self._prepare_for_crowd(acceptor)

        def retry() -> None:
            try:
                if is_reset_and_empty(sock):  # after a cut, it must not keep the port stopped
                    sock.close()
                else:
                    self.deliver(worker, listener, sock, addresses, header)
            finally:
                self._end_wait(listener)

        worker.backlog_waiters.retain(full, sock.fileno(), addresses, retry)
        if listener.row.state != DOWN:
            self._full_listeners.check(worker, listener)

    def _prepare_for_crowd(self, acceptor: Acceptor) -> None:
        if acceptor in self._crowded:
            return
        self._crowded.add(acceptor)

        with suppress(OSError):  # a user's switch may not use eBPF
            header_first.attach(acceptor.fd)

    def _end_wait(self, listener: Listener) -> None:
        """Count one waiting connection less, and accept again if it was the listener's last."""
        self._queued[listener.cookie] -= 1
        if not self._queued[listener.cookie]:
            del self._queued[listener.cookie]
            for acceptor in _acceptors(listener):
                acceptor.start()


def _acceptors(listener: Listener) -> list[Acceptor]:
    return [acceptor for acceptor in (listener.previous_acceptor, listener.acceptor) if acceptor is not None]


def _client_of(header: Header, listener: Listener) -> Party:
    return remote_client(header.party, header.client, listener.row.vip)


def _verify(worker: Worker, listener: Listener, source: str, data: bytes) -> tuple[int, Header | None]:
    """Return the header's size and the verified header, which is None if the listener takes no remote clients."""
    size, ring = proxy2.size(data), worker.hosts.ring
    if len(data) < size:
        raise Truncated(size)
    if ring is None or (listener.row.state == DOWN and listener.real_port_fd < 0):  # its replay windows are gone
        return size, None
    program = worker.programs.get(listener.row.program)
    engine_namespace = None if program is None else worker.table.engine_namespaces.of(program.container)
    header = verify(data[:size], ring, listener.row, listener.windows, engine_namespace)
    check_source(worker.table, source, header.party)
    return size, header


def _reject_unidentified(worker: Worker, listener: Listener, sock: _socket.socket, address: tuple[str, int]) -> None:
    worker.counters.add("strangers")
    reset(sock)
    service = listener.row.name or show(listener.row.vip, listener.row.port)
    log.info("a connection from %s:%s to the real port of %s was closed: it carries no identity", *address, service)


def _log_rejection(listener: Listener, address: tuple[str, int], reason: HeaderRefused) -> None:
    service = listener.row.name or show(listener.row.vip, listener.row.port)
    log.info("a connection from %s:%s to the real port of %s was closed: %s", *address, service, reason)


def _cache_admission(listener: Listener, header: Header, ring: KeyRing, version: int, source: str | None) -> None:
    """Let the C extension admit this client's next headers without Python, until the table's `version` changes.

    In a secure cluster they must come from the same IPv4 address, `source`.
    """
    client, _, server, port, tags, instance, epoch, sender, _, party = header
    if epoch != listener.row.epoch:
        return  # the epoch has just been renewed
    key = pattern(ring, client, server, port, tags, instance, epoch, sender, party)
    source_number = int.from_bytes(pack(source)[-4:]) if source else 0  # 0 means any address
    listener.admitted[key] = Admitted(header, listener.row, version, source_number)


def _try_deliver(
    worker: Worker, listener: Listener, sock: _socket.socket, addresses: ConnectionAddresses, header: Header | None
) -> Service | None:
    """Deliver a connection, or pass it on if the listener is closed. If it must wait, return the row to wait for."""
    if listener.row.state != DOWN:
        try:
            accept.deliver(worker, listener, sock.fileno(), addresses)
        except BlockingIOError:
            return listener.row
        except OSError:
            worker.listeners.refused(listener.row)
        else:
            worker.counters.add("arrived")
            sock.close()
            return None
    return successors.pass_on(worker, listener, sock, addresses, header and _client_of(header, listener))


def _deny(worker: Worker, listener: Listener, header: Header, client: Party, rule: str) -> None:
    row, client = listener.row, named(client, header.client)
    service = row.label or show(row.vip, row.port)
    worker.flows.denied(client, service, (header.server, header.server_port), rule, to_instance(client.label, row))
