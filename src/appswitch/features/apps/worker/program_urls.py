"""Lets programs use URLs, such as `http://shop.localhost:8000`, although these resolve to their own localhost.

For the connects that `url_connects.py` selects, the worker makes a TCP connection in the caller's namespace, and
retains the server's end until the request names a host. It only peeks. `url_delivery.py` then hands that end to a
server, and the worker has no further part in the connection. Anything but a URL goes to the program's own localhost.

A silent client may wait for a greeting, or be a browser's spare connection that will name a URL later. So its own
server first gets a *stand-in* connection, as in `localhost_routing.py`. Unless the client then names a URL, the two
are spliced. If that server speaks first, further connects to its listener are no longer retained.
"""

import _socket
import os
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from socket import SO_LINGER, SOL_SOCKET
from typing import Any, NamedTuple

from appswitch.control.channel import messages
from appswitch.features.apps.worker.opened_targets import OpenedTargets
from appswitch.features.apps.worker.url_connects import UrlConnects
from appswitch.features.apps.worker.url_delivery import UrlDelivery, addresses_at
from appswitch.features.apps.worker.waiting_clients import (
    HANGUP,
    MORE_DATA,
    PAUSE,
    SILENCE,
    TIMEOUT,
    RefusedClients,
    reading_limit,
    unread,
)
from appswitch.linux.sockets.tcp import END_AT_CLOSE, loopback_pair, reset_on_close, socket_of
from appswitch.linux.sockets.view import view
from appswitch.model.address import LOOPBACK4, LOOPBACK6
from appswitch.model.apps import opening_http, opening_http2, opening_tls, url_names
from appswitch.model.apps.error_pages import HttpError
from appswitch.model.apps.opening_http import BadRequest
from appswitch.model.routing.cluster_ip import Translate
from appswitch.model.routing.results import Decision, Reach
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table.codec import encode_service, read_service
from appswitch.table.connections.ends import REMOTE, TCP
from appswitch.trap.extension import ProgramFeature, WorkerExtension
from appswitch.trap.program import TrappedProgram
from appswitch.trap.recovery.handover import decode_addresses, encode_addresses
from appswitch.trap.sockets import server_family
from appswitch.trap.supervisor_link import SupervisorLink
from appswitch.trap.transports import full_queue
from appswitch.trap.worker import Worker

#: The maximum number of connections that are retained for one program, once the worker is at its `reading_limit`. Those
#: that have waited for a fault or a service do not count: they are released all at once, and each has had a descriptor
#: in the worker already. Beyond the limit, the oldest is treated as if it named no host.
MAX_RETAINED = 1024


class _StandIn(NamedTuple):
    """Our end of a stand-in connection, the handle of its watch, and the cookie of the listener that has it."""

    sock: _socket.socket
    handle: int
    listener: int


@dataclass(slots=True, eq=False)
class _Client:
    program: TrappedProgram
    sock: _socket.socket  # the server's end
    addresses: ConnectionAddresses
    delay_rule: str  # the injected fault that has delayed its connect, if any
    has_waited: bool  # its connect was detached, or an earlier worker has retained it
    is_web: bool = False  # it speaks HTTP or TLS
    handle: int = 0  # of its watch in the event loop
    timer: int = 0
    stand_in: _StandIn | None = None


def _host_of(data: bytes) -> str | None:
    """Return the host that a request names, "" if it names none, or None if more data is needed."""
    try:
        if opening_http2.begins_connection(data):
            return opening_http2.host_of(data)
        return opening_tls.host_of(data) if opening_tls.begins_hello(data) else opening_http.host_of(data)
    except BadRequest:
        return ""


def _long_head_error(data: bytes) -> HttpError | None:
    """Return the response to an HTTP request that may still name a host, but later than the switch reads."""
    try:
        opening_http.host_of(data)
    except BadRequest as error:
        if error.status == 431 and opening_http.begins_request(data):
            return HttpError(error.status, str(error))
    return None


def _may_name_url(data: bytes) -> bool:
    return (_host_of(data) or "").endswith(url_names.SUFFIX)


class ProgramUrls(WorkerExtension):
    """The connections of this worker's programs that have not named their host yet. It is the `LocalhostUrls`."""

    provides = ProgramFeature.OPENED_PORTS

    def __init__(self, worker: Worker, _supervisor: SupervisorLink) -> None:
        self._worker = worker
        self._events = worker.events
        self._targets = OpenedTargets(worker.table)
        self._connects = UrlConnects(worker.table, self._targets)
        self._delivery = UrlDelivery(worker, self._targets)
        self._refused = RefusedClients(worker.events)
        #: Oldest first.
        self._retained: dict[_Client, None] = {}
        worker.decisions.localhost_urls = self

    def may_retain(self, program: TrappedProgram, port: int, own: Reach) -> bool:
        return self._connects.may_retain(program, port, own)

    def must_retain(
        self, program: TrappedProgram, thread: int, destination: bytes, port: int, own: Decision | Translate
    ) -> bool:
        if destination not in (LOOPBACK4, LOOPBACK6) or not self._connects.may_be_for_url(program, thread, port, own):
            return False
        if not self._has_closed(own):
            return True
        return self._connects.may_be_for_url(program, thread, port, self._worker.decide(program, destination, port))

    def retain(
        self, program: TrappedProgram, delay_rule: str, fd: int, addresses: ConnectionAddresses, *, has_waited: bool
    ) -> None:
        if not has_waited:
            self._make_room(program)
        self._retain(program, os.dup(fd), addresses, delay_rule, has_waited=has_waited)

    def _has_closed(self, own: Decision | Translate) -> bool:
        """Remove the closed listeners of a route, and return whether it had any. A connect to those must be refused."""
        rows = own.instances if isinstance(own, Reach) else ()
        closed = [row for row in rows if not row.remote and self._worker.listeners.remove_if_closed(row)]
        return bool(closed)

    def save(self) -> Iterator[tuple[int, int, list[Any]]]:
        for client in self._retained:
            number = client.program.number
            yield number, client.sock.fileno(), [number, encode_addresses(client.addresses), *self._own_server(client)]

    def _own_server(self, client: _Client) -> list[Any]:
        """Return a listener of the client's own localhost with the addresses for it, in case its program exits."""
        if (own := self._delivery.own_route(client.program, client.addresses)) is None:
            return []
        rows = [row for row in own.instances if not row.remote]
        return [encode_service(rows[0]).hex(), encode_addresses(addresses_at(own, client.addresses))] if rows else []

    def stop_routing(self) -> None:
        for client in list(self._retained):
            self._peek(client, HANGUP)

    def resume(self, fd: int, details: list[Any]) -> bool:
        match details:
            case [int(number), addresses, *_] if program := self._worker.programs.get(number):
                self._retain(program, fd, decode_addresses(addresses), has_waited=True)
            case [int(), _, row, addresses] if not _may_name_url(unread(view(fd)) or b""):
                full_queue.put(self._worker, read_service(bytes.fromhex(row)), fd, decode_addresses(addresses))
                os.close(fd)
            case _:
                return False
        return True

    def detach(self, program: TrappedProgram) -> None:
        for client in self._retained_for(program):
            self._peek(client, HANGUP)

    # the request ------------------------------------------------------------------------------------

    def _retained_for(self, program: TrappedProgram) -> list[_Client]:
        return [client for client in self._retained if client.program is program]

    def _make_room(self, program: TrappedProgram) -> None:
        """If too many of the program's clients are retained, route the oldest as it is."""
        if len(self._retained) < reading_limit():
            return
        counted = [client for client in self._retained_for(program) if not client.has_waited]
        if len(counted) >= MAX_RETAINED:
            self._peek(counted[0], HANGUP)

    def _retain(
        self,
        program: TrappedProgram,
        fd: int,
        addresses: ConnectionAddresses,
        delay_rule: str = "",
        *,
        has_waited: bool,
    ) -> None:
        """Take ownership of the server's end."""
        client = _Client(program, socket_of(fd), addresses, delay_rule, has_waited)
        if addresses.kind == TCP:
            reset_on_close(client.sock)  # accept() undoes this
        self._retained[client] = None
        client.handle = self._events.watch(fd, partial(self._peek, client), MORE_DATA)
        client.timer = self._events.call_later(SILENCE, partial(self._on_silence, client))

    def _peek(self, client: _Client, events: int) -> bool:
        """Deliver or refuse a client by the data so far. Return False if more is needed."""
        data = unread(client.sock)
        host = None
        if data:
            client.is_web = opening_tls.begins_hello(data) or opening_http.begins_request(data)
            host = _host_of(data)
            if host and self._to_url(client, host, data):
                return True
            if host == "" and (error := _long_head_error(data)):
                self._release(client)
                self._refused.add(client.sock, error.encode(data))
                return True
        if host is not None or data == b"" or events & HANGUP:
            self._to_own(client)
            return True
        if data:
            self._wait(client, TIMEOUT if client.is_web else SILENCE, self._to_own)
        return False

    def _wait(self, client: _Client, seconds: float, then: Callable[[_Client], None]) -> None:
        self._events.cancel(client.timer)
        client.timer = self._events.call_later(seconds, partial(then, client))

    def _release(self, client: _Client) -> None:
        """Stop retaining a client, and leave its socket open."""
        del self._retained[client]
        self._events.cancel(client.timer)
        self._events.unwatch(client.sock, client.handle)
        if client.stand_in is not None:
            self._events.unwatch(client.stand_in.sock, client.stand_in.handle)
            client.stand_in.sock.close()

    # delivery ---------------------------------------------------------------------------------------

    def _to_url(self, client: _Client, host: str, data: bytes) -> bool:
        """Deliver or refuse a client and return True, unless its host means the program's own localhost."""
        program, port = client.program, client.addresses.server_port
        if (service := self._targets.by_url_host(host, port, program.identity)) is None:
            return False
        self._release(client)
        is_tls = opening_tls.begins_hello(data)
        admitted = service.admitting(program.identity.uid, only_own_copies=is_tls)
        error: HttpError | None
        if service.targets and not admitted.targets:
            error = opening_http.unknown_host(host, ())
        else:
            error = self._delivery.to_url(program, client.sock, client.addresses, admitted, client.delay_rule)
        if error is None:
            client.sock.close()
        elif opening_http2.begins_connection(data):
            self._refused.add(client.sock, opening_http2.refusal(error))
        elif is_tls:
            self._refused.add(client.sock, opening_tls.alert(error.status))
        else:
            self._refused.add(client.sock, error.encode(data))
        return True

    def _to_own(self, client: _Client) -> None:
        """Give a client to its own localhost. If that has a stand-in, it may never accept a second connection."""
        worker = self._worker
        with closing(client.sock):
            if client.stand_in is not None and worker.splices is not None:
                client.sock.setsockopt(SOL_SOCKET, SO_LINGER, END_AT_CLOSE)
                worker.splices.send(messages.Splice(client.stand_in.sock.fileno(), client.sock.fileno()))
                worker.counters.add("spliced")
                if client.is_web:
                    self._connects.speaks_first.setdefault(client.stand_in.listener, False)
                self._release(client)
                return
            self._release(client)
            row = self._delivery.to_own(client.program, client.sock, client.addresses, client.delay_rule)
            if row is None:
                reset_on_close(client.sock)
            elif client.is_web:
                self._connects.speaks_first.setdefault(row.cookie, False)

    # silent clients ---------------------------------------------------------------------------------

    def _on_silence(self, client: _Client, *, is_long: bool = False) -> None:
        """Find out whether a silent client's own server speaks first. A web server is tried later than any other."""
        if self._peek(client, events=0) or unread(client.sock):
            return
        if (own := self._delivery.own_route(client.program, client.addresses)) is None:
            self._wait(client, TIMEOUT, self._to_own)
            return
        learned = {self._connects.speaks_first.get(row.cookie) for row in own.instances if not row.remote}
        if learned == {True}:
            self._to_own(client)
        elif False in learned and not is_long:
            self._wait(client, PAUSE, partial(self._on_silence, is_long=True))
        else:
            self._connect_stand_in(client, own)

    def _connect_stand_in(self, client: _Client, own: Reach) -> None:
        family = server_family(own.destination, is_dual=any(row.dual and not row.remote for row in own.instances))
        try:
            ours, theirs = loopback_pair(server_family=family)
        except OSError:
            self._to_own(client)
            return
        with theirs:
            theirs.setblocking(True)
            row = self._delivery.to_own(
                client.program, theirs, client.addresses._replace(kind=REMOTE), client.delay_rule
            )
        if row is None:
            ours.close()
            self._wait(client, TIMEOUT, self._to_own)
            return
        handle = self._events.watch(ours.fileno(), lambda _: self._on_greeting(client))
        client.stand_in = _StandIn(ours, handle, row.cookie)

    def _on_greeting(self, client: _Client) -> None:
        """Handle data or the end of the connection at a client's stand-in."""
        assert client.stand_in is not None
        data = unread(client.stand_in.sock)
        if data is None or self._peek(client, events=0):
            return
        if data and not data.startswith(b"HTTP/") and not client.is_web:
            self._connects.speaks_first[client.stand_in.listener] = True
            self._worker.decisions.forget()
            self._to_own(client)
        else:  # the server has given up on an idle connection
            self._release(client)
            client.sock.setsockopt(SOL_SOCKET, SO_LINGER, END_AT_CLOSE)
            client.sock.close()
