"""Accepts clients at opened and forwarded ports, peeks at their Host header, and hands each to the right program.

A URL's host, in HTTP or TLS, selects a program by name. Plain `localhost` and other protocols lead to the focused copy
of the client's own user, or else to that user's program of `--forward`. The supervisor binds such a port and listens.
Every worker with a program that holds it accepts there, for all names. No data is consumed, so the program reads the
whole request. A client that cannot be delivered gets an HTTP error.

A page's request to plain `localhost` leads to that page's copy instead (`destinations.py`). The headers that name the
page follow Host, so the worker waits for the end of the head if any page could change the result. Likewise, it waits
for the first request of HTTP/2 only if a URL could change the result, and prompts a client that holds that back.

The clients of a server whose queue is full wait in the worker. The kernel cannot hold them back, because that would
delay the clients of the port's other names too.

A `row` describes a listener.

A silent client may wait for its server's greeting, or be a browser's spare connection that will name any host later. So
the focused server first gets a *stand-in* connection, which the client is spliced to if the server speaks.

A client's FIN is dropped until its user is known, or is not needed (`peer/client_users.py`).

The program sees a loopback client of its listener's family.
"""

import _socket
import logging
import os
import select
import time
from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import partial
from socket import MSG_DONTWAIT, MSG_NOSIGNAL
from typing import Any

from appswitch.control.channel import messages
from appswitch.control.channel.codec import Message
from appswitch.features.apps.worker import edited_starts, focus_mark
from appswitch.features.apps.worker.client_folders import ClientFolders
from appswitch.features.apps.worker.destinations import ClientDestination, Destinations, FolderRefusal
from appswitch.features.apps.worker.opened_clients import OpenedClient, StandIn
from appswitch.features.apps.worker.opened_targets import OpenedTargets
from appswitch.features.apps.worker.page_reports import PageReports
from appswitch.features.apps.worker.waiting_clients import (
    HANGUP,
    HEAD_PAUSE,
    MAX_LEARNED,
    MORE_DATA,
    PAUSE,
    SILENCE,
    TIMEOUT,
    RefusedClients,
    reading_limit,
    unread,
)
from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.sockets import fin_filter, sock_diag, wrapped
from appswitch.linux.sockets.tcp import has_unread_data, is_reset_and_empty, loopback_pair, reset_on_close, socket_of
from appswitch.linux.sockets.view import view
from appswitch.model.address import pack
from appswitch.model.apps import opening, opening_http, opening_http2, opening_tls, url_names
from appswitch.model.apps.error_pages import POLL, HttpError
from appswitch.model.apps.folder_routing import ClientFolder
from appswitch.model.apps.opening_http import BadRequest, NoHost, host_of
from appswitch.model.apps.page_requests import closing_head, read_head
from appswitch.model.options.exposure import PublishedSocket
from appswitch.model.service import Service
from appswitch.peer.client_users import ClientUsers
from appswitch.peer.handoff import poll_now
from appswitch.trap.events import NOBODY
from appswitch.trap.extension import ProgramFeature, WorkerExtension
from appswitch.trap.inbound.ingress_delivery import deliver
from appswitch.trap.program import TrappedProgram
from appswitch.trap.supervisor_link import SupervisorLink
from appswitch.trap.transports import full_queue
from appswitch.trap.worker import Worker
from appswitch.util import previous_release
from appswitch.util.limits.bounded_dict import BoundedDict
from appswitch.util.limits.log_limiter import LogLimiter

log = logging.getLogger("appswitch.worker")

#: The first of a saved client's details. Its address, its port, its user and whether it was prompted follow.
_SAVED = "opened"
#: The clients in one stage, oldest first.
_Stage = dict[OpenedClient, None]


def _host_in(client: OpenedClient, data: bytes) -> str | BadRequest | None:
    """Return the host that a client's HTTP/1 or TLS names, or None if it may still do so, or why it never will."""
    if not data or client.is_http2:
        return None
    try:
        return opening_tls.host_of(data) if client.is_tls else host_of(data)
    except BadRequest as error:
        return error.with_traceback(None)


class OpenedPorts(WorkerExtension):
    """The ports that this worker's programs have opened, and the clients accepted there but not yet delivered."""

    provides = ProgramFeature.OPENED_PORTS

    def __init__(self, worker: Worker, supervisor: SupervisorLink) -> None:
        self._worker = worker
        self._events = worker.events
        #: Each port's acceptor, and the programs that have opened it.
        self._ports: dict[PublishedSocket, tuple[Acceptor, set[int]]] = {}
        self._reading: _Stage = {}
        self._queued: _Stage = {}
        self._refused = RefusedClients(worker.events)
        self._targets = OpenedTargets(worker.table)
        self._client_users = ClientUsers(sock_diag.open_socket())
        self._folders = ClientFolders(worker.events)
        self._log_limiter = LogLimiter()
        self._page_reports = PageReports(worker, supervisor)
        self._destinations = Destinations(self._targets, self._page_reports, self._user)
        #: Whether a listener's server speaks first, by cookie. It probably does not if it has been sent HTTP or TLS.
        self._speaks_first = BoundedDict[int, bool](MAX_LEARNED, evict_all=True)

    def open_ports(self, program: TrappedProgram, ports: dict[PublishedSocket, int]) -> None:
        for endpoint in [endpoint for endpoint in ports if endpoint.by_host]:
            self._add(program.number, endpoint, ports.pop(endpoint))

    def close_ports(self, number: int, endpoints: Collection[PublishedSocket]) -> None:
        self._forget(number, endpoints)

    def detach(self, program: TrappedProgram) -> None:
        self._forget(program.number)

    def on_message(self, message: Message) -> None:
        if isinstance(message, messages.OpenIdlePort):
            for endpoint, wrapper in zip(message.places, message.ports, strict=True):
                with suppress(OSError):  # no descriptor is left, so its clients wait for the part
                    self._add(NOBODY, endpoint, wrapped.unwrap(wrapper))
        self._page_reports.on_message(message)

    def _add(self, number: int, endpoint: PublishedSocket, fd: int) -> None:
        """Take ownership of `fd` for program `number`. It replaces an earlier socket, which may have been shut down."""
        if not previous_release.FILTERS_FINS:
            fin_filter.attach(fd)
        acceptor = Acceptor(self._events, fd, partial(self._on_accept, fd), self._worker.handle_fd_shortage)
        earlier_programs = self._close_port(endpoint) if endpoint in self._ports else set()
        self._ports[endpoint] = acceptor, earlier_programs | {number}
        acceptor.start()

    def _forget(self, number: int, endpoints: Collection[PublishedSocket] | None = None) -> None:
        """Remove a program from some ports, or all. Accepted clients stay, because they may be for another program."""
        for endpoint, (_, programs) in list(self._ports.items()):
            if endpoints is None or endpoint in endpoints:
                programs.discard(number)
            if not programs:
                self._close_port(endpoint)

    def _program_at(self, host_port: int) -> int:
        """Return any program of this worker that has opened the port, or NOBODY."""
        return next((min(programs) for at, (_, programs) in self._ports.items() if at.host_port == host_port), NOBODY)

    def _close_port(self, endpoint: PublishedSocket) -> set[int]:
        """Close a port, and return the programs that had opened it."""
        acceptor, programs = self._ports.pop(endpoint)
        acceptor.stop()
        os.close(acceptor.fd)
        return programs

    def _on_accept(self, listener: int, fd: int, peer: Any) -> None:
        if poll_now(fd) & select.POLLRDHUP and poll_now(listener):  # those behind it may have closed too
            self._client_users.remember_closing()
        self._admit(fd, pack(peer[0]), peer[1])

    def _admit(self, fd: int, address: bytes, port: int, uid: int | None = None, *, is_prompted: bool = False) -> None:
        """Take ownership of a connection from which nothing has been read."""
        sock = socket_of(fd)
        host, host_port = view(fd).getsockname()[:2]  # `sock` would truncate an IPv6 address
        client = OpenedClient(sock, address, port, pack(host), host_port, uid=uid, is_prompted=is_prompted)
        if not self._peek(client, events=0):
            self._user(client)  # it may close at any time now
            self._release_end(client)
            self._start_reading(client)
            client.handle = self._events.watch(sock.fileno(), lambda events: self._peek(client, events), MORE_DATA)
            client.pause_timer = self._events.call_later(SILENCE, lambda: self._on_pause(client))

    def save(self) -> Iterator[tuple[int, int, list[Any]]]:
        for client in (*self._queued, *self._reading):
            details = [_SAVED, client.address.hex(), client.port, client.uid, client.is_prompted]
            yield self._program_at(client.host_port), client.sock.fileno(), details

    def stop_routing(self) -> None:
        for client in list(self._reading):
            if client in self._reading and unread(client.sock):
                self._peek(client, HANGUP)
                self._folders.finish()
        for client in list(self._queued):
            assert client.awaited is not None
            full_queue.put(self._worker, client.awaited, client.sock.fileno(), client.addresses_at(client.awaited))
            self._close(client)

    def resume(self, fd: int, details: list[Any]) -> bool:
        match details:
            case [kind, address, port, uid, is_prompted] if kind == _SAVED:
                self._admit(fd, bytes.fromhex(address), port, uid, is_prompted=is_prompted)
            case previous_release.SAVED_CLIENT_DETAILS:
                try:
                    address, port = view(fd).getpeername()[:2]
                except OSError:  # the client has reset it
                    return False
                self._admit(fd, pack(address), port)
            case _:
                return False
        return True

    # stages -----------------------------------------------------------------------------------------

    def _start_reading(self, client: OpenedClient) -> None:
        """Wait for a client's header. At the limit, the oldest client times out early, so idle ones block nobody."""
        if len(self._reading) >= reading_limit():
            self._on_timeout(next(iter(self._reading)))
        self._reading[client] = None
        self._start_timeout(client)

    def _start_timeout(self, client: OpenedClient) -> None:
        self._events.cancel(client.timer)
        client.timer = self._events.call_later(HEAD_PAUSE if client.host else TIMEOUT, lambda: self._on_timeout(client))

    def _on_timeout(self, client: OpenedClient) -> None:
        """Route a client that has named a host by what it has sent so far, and close any other."""
        if client.host:
            self._leave(client)
            self._route(client)
        else:
            self._close(client)

    def _leave(self, client: OpenedClient) -> None:
        self._queued.pop(client, None)
        self._folders.cancel(client)
        if client not in self._reading:  # only that stage has timers, a watch and a stand-in
            return
        del self._reading[client]
        self._events.cancel(client.timer)
        self._events.cancel(client.pause_timer)
        self._events.unwatch(client.sock, client.handle)
        self._drop_stand_in(client)

    def _close(self, client: OpenedClient) -> None:
        self._leave(client)
        client.sock.close()

    # the header -------------------------------------------------------------------------------------

    def _peek(self, client: OpenedClient, events: int) -> bool:
        """Route or refuse a client by the data so far. Returns False if more is needed."""
        if (data := unread(client.sock)) is None:
            return False
        if data:
            client.note_protocol(data)
        host = _host_in(client, data)
        names_url = isinstance(host, str) and bool(host) and not opening_http.is_plain(host)
        if not names_url and self._awaits_folder(client, events):
            return False
        if not data:
            if events & HANGUP == select.EPOLLRDHUP and not client.is_web and self._destinations.default(client):
                self._on_other_protocol(client)  # it may have closed only its own direction, and wait for a greeting
            else:
                self._close(client)
            return True
        if client.is_http2:
            return self._on_http2(client, data, events)
        if isinstance(host, BadRequest):
            if isinstance(host, NoHost) and self._destinations.default(client):
                self._on_other_protocol(client)
            else:
                self._refuse(client, HttpError(host.status, str(host)))
            return True
        if host is not None:
            client.host = host
            return self._on_host(client, data, events)
        if events & HANGUP and not client.is_web and self._destinations.default(client):
            self._on_other_protocol(client)
        elif events & HANGUP:
            self._refuse(client, HttpError(400, "The request ended before its Host header: send a complete one."))
        elif events:
            self._events.cancel(client.pause_timer)
            client.pause_timer = self._events.call_later(PAUSE, lambda: self._on_pause(client))
        return bool(events & HANGUP)

    def _on_host(self, client: OpenedClient, data: bytes, events: int) -> bool:
        """Route a client that has named a host. Returns False if the rest of its head is needed first."""
        if not client.is_tls and opening_http.is_plain(client.host):
            client.head = read_head(data)
            may_grow = not client.head.is_final and not events & HANGUP
            if may_grow and self._targets.depends_on_page(client.host_port, self._user(client)):
                self._drop_stand_in(client)
                self._start_timeout(client)
                return False
        self._leave(client)
        self._route(client)
        return True

    def _on_http2(self, client: OpenedClient, data: bytes, events: int) -> bool:
        """Route a client of HTTP/2 without TLS. Returns False if its first request is needed, and has not come."""
        default = None if client.is_prompted else self._destinations.default(client)
        if default is None or not self._targets.is_only_choice(default, client.host_port, client.uid):
            try:
                host = opening_http2.host_of(data, is_prompted=client.is_prompted)
            except BadRequest as error:
                self._refuse(client, HttpError(error.status, str(error)))
                return True
            if host is None:
                return self._await_request(client, events)
            client.host = host if host.endswith(url_names.SUFFIX) else ""
        self._leave(client)
        self._route(client)
        return True

    def _await_request(self, client: OpenedClient, events: int) -> bool:
        """Keep a client of HTTP/2 that has sent no request, unless it has closed. Returns whether it has."""
        if events & HANGUP:
            self._refuse(client, HttpError(400, "The connection ended before its first request."))
            return True
        self._withdraw_stand_in(client)
        if events:
            self._events.cancel(client.pause_timer)
            client.pause_timer = self._events.call_later(SILENCE, lambda: self._on_pause(client))
        return False

    def _prompt(self, client: OpenedClient) -> None:
        """Make a client of HTTP/2 send its first request. It takes itself for connected, and may stay idle for long."""
        self._events.cancel(client.timer)
        if not client.is_prompted:
            client.is_prompted = True
            with suppress(OSError):  # it has reset the connection, which its watch reports
                client.sock.send(opening_http2.PROMPT, MSG_DONTWAIT | MSG_NOSIGNAL)

    # the client's folder ----------------------------------------------------------------------------

    def _awaits_folder(self, client: OpenedClient, events: int) -> bool:
        """Look for a client's folder if that matters. Return True if it is not known yet, and peek again once it is."""
        if client.folder is not None or not (checkouts := self._destinations.checkouts(client)):
            return False
        inode = partial(self._client_users.inode, *client.endpoints)
        client.folder = self._folders.find(client, inode, checkouts, partial(self._on_folder, client, events))
        return client.folder is None

    def _on_folder(self, client: OpenedClient, events: int, folder: ClientFolder) -> None:
        client.folder = folder
        if not self._peek(client, events | poll_now(client.sock.fileno())) and not unread(client.sock):
            self._on_pause(client)

    # other protocols --------------------------------------------------------------------------------

    def _user(self, client: OpenedClient) -> int | None:
        """Return the owner of the client's own socket, or None if the kernel has forgotten it, or it is not here."""
        if client.uid is None:
            client.uid = self._client_users.user(client.sock.fileno(), *client.endpoints)
            client.is_unknown = client.uid is None
        return client.uid

    def _release_end(self, client: OpenedClient) -> None:
        if client.has_fin_filter:
            client.has_fin_filter = False
            self._client_users.release(client.sock.fileno(), *client.endpoints)

    def _on_pause(self, client: OpenedClient, *, is_long: bool = False) -> None:
        """Handle a client that has sent nothing for a while, or only something that might still become a request."""
        has_data = bool(unread(client.sock))
        if self._peek(client, events=0) or client.is_web or self._awaits_folder(client, events=0):
            return
        if client.is_http2:
            self._prompt(client)
            return
        if (service := self._destinations.default(client)) is None:
            return
        rows = self._targets.listeners(service)
        learned = {self._speaks_first.get(row.cookie) for row in rows}
        if has_data or learned == {True} or not service.name:
            self._on_other_protocol(client)
        elif not rows or (False in learned and not is_long):  # the server may be restarting, or the client a browser
            client.pause_timer = self._events.call_later(PAUSE, lambda: self._on_pause(client, is_long=True))
        elif client.stand_in is None:
            self._connect_stand_in(client, self._worker.flows.admit_outsider(client.address, rows))
            if False in learned:  # try briefly anyway, because a browser may have strayed to a database
                client.pause_timer = self._events.call_later(PAUSE, lambda: self._withdraw_stand_in(client))

    def _connect_stand_in(self, client: OpenedClient, rows: list[Service]) -> None:
        try:
            ours, theirs = loopback_pair()
        except OSError:  # the client still works if it speaks first
            return
        if (full := self._deliver(client, rows, theirs)) is not None:
            ours.close()
            theirs.close()
            if full:
                self._events.cancel(client.timer)
                self._worker.backlog_waiters.wait(full[0].cookie, lambda: self._retry_stand_in(client))
            return
        handle = self._events.watch(ours.fileno(), lambda _: self._on_greeting(client))
        client.stand_in = StandIn(ours, handle, [row.cookie for row in rows])
        self._events.cancel(client.timer)  # the server decides how long an idle connection may last

    def _retry_stand_in(self, client: OpenedClient) -> None:
        if client in self._reading and client.stand_in is None:
            self._start_timeout(client)
            self._events.cancel(client.pause_timer)
            self._on_pause(client, is_long=True)

    def _drop_stand_in(self, client: OpenedClient) -> None:
        if client.stand_in is not None:
            self._events.unwatch(client.stand_in.sock, client.stand_in.handle)
            client.stand_in.sock.close()
            client.stand_in = None

    def _withdraw_stand_in(self, client: OpenedClient) -> None:
        """Close a stand-in, which would block a web server that handles one connection at a time. The client waits."""
        if client.stand_in is not None:
            self._drop_stand_in(client)
            self._start_timeout(client)

    def _on_greeting(self, client: OpenedClient) -> None:
        """Handle data or the end of the connection at a client's stand-in."""
        assert client.stand_in is not None
        data = unread(client.stand_in.sock)
        listeners = client.stand_in.listeners
        if data is None or self._peek(client, events=0) or client.host or client.is_http2:
            return
        if not data or data.startswith(b"HTTP/") or client.is_web:  # the server has given up on an idle connection
            self._close(client)
        elif opening_http2.is_greeting(data):  # the client will speak all the same, and may name another copy
            self._learn(listeners, speaks_first=False)
        else:
            self._learn(listeners, speaks_first=True)
            self._on_other_protocol(client)

    def _on_other_protocol(self, client: OpenedClient) -> None:
        """Connect a client to the focused server. If that has a stand-in, it must not see a second connection."""
        if client.stand_in is not None and not client.is_web and self._worker.splices is not None:
            self._worker.splices.send(messages.Splice(client.stand_in.sock.fileno(), client.sock.fileno()))
            self._worker.counters.add("spliced")
            self._close(client)
        else:
            self._leave(client)
            self._route(client)

    def _learn(self, listeners: list[int], *, speaks_first: bool) -> None:
        self._speaks_first.update(dict.fromkeys(listeners, speaks_first))
        if not speaks_first:
            for other in self._reading:
                if other.stand_in is not None and not set(listeners).isdisjoint(other.stand_in.listeners):
                    self._withdraw_stand_in(other)

    # delivery ---------------------------------------------------------------------------------------

    def _route(self, client: OpenedClient) -> None:
        destination = self._destinations.choose(client)
        if isinstance(destination, HttpError):
            self._refuse(client, destination)
        elif isinstance(destination, FolderRefusal):
            self._refuse_by_folder(client, destination)
        else:
            self._route_to(client, destination)

    def _route_to(self, client: OpenedClient, destination: ClientDestination) -> None:
        service = destination.service
        self._release_end(client)
        if destination.is_default and client.is_web:
            focus_mark.put(client.sock.fileno())
        rows = self._targets.listeners(service)
        allowed = self._worker.flows.admit_outsider(client.address, rows)
        if rows and not allowed:
            self._refuse_routed(client, opening_http.denied(service.name))
            return
        if client.is_web and (new := [row.cookie for row in allowed if row.cookie not in self._speaks_first]):
            self._learn(new, speaks_first=False)
        if (full := self._hand_over(client, allowed, destination)) is None:  # delivered
            self._leave(client)
        elif not full:  # no listener is open
            port, uid = client.host_port, self._user(client)
            self._refuse_routed(client, self._targets.why_unserved(service, port, uid, by_focus=destination.is_default))
        elif client in self._queued or self._worker.backlog_waiters.has_room(full[0].cookie):
            self._queued[client], client.awaited = None, full[0]
            self._worker.backlog_waiters.wait(full[0].cookie, lambda: self._retry(client))
        else:
            self._worker.counters.add("backlog_full")
            self._refuse_routed(client, opening_http.overloaded(service.name))

    def _hand_over(
        self, client: OpenedClient, rows: list[Service], destination: ClientDestination
    ) -> list[Service] | None:
        """Deliver the client, through the gateway process if its first bytes must change. Returns as `_deliver`."""
        splices = self._worker.splices
        deliver_as = partial(self._deliver, client, rows, reason=destination.reason)
        if not (splices and (client.is_prompted or destination.is_for_one_request)):
            return deliver_as(client.sock)
        try:
            ours, theirs = loopback_pair()
        except OSError:
            return deliver_as(client.sock)
        if (full := deliver_as(theirs)) is None:
            edit = opening_http2.without_acknowledgement if client.is_prompted else closing_head
            edited_starts.splice(splices, client.sock, ours, edit)
            self._worker.counters.add("spliced")
            client.sock.close()
        else:
            ours.close()
            theirs.close()
        return full

    def _deliver(
        self, client: OpenedClient, rows: list[Service], sock: _socket.socket, reason: str | None = None
    ) -> list[Service] | None:
        """Return None if delivered, else the listeners with full queues. Tries the most specific listeners first."""
        balancer = self._worker.balancer
        reset_on_close(sock)  # accept() undoes this
        while ordered := balancer.order_for(opening.best_listeners(rows, client.address), client.address):
            balancer.count(ordered)
            full = deliver(self._worker, sock, client.address, ordered, client.addresses_at, reason)
            if full is None or full:  # otherwise all of these have closed, so try the next best
                return full
            rows = [row for row in rows if row not in ordered]
        return []

    def _retry(self, client: OpenedClient) -> None:
        if is_reset_and_empty(client.sock):
            self._close(client)
        else:
            self._route(client)

    # errors -----------------------------------------------------------------------------------------

    def _refuse_routed(self, client: OpenedClient, error: HttpError) -> None:
        """Send the error to a client that has named a host or speaks HTTP/2, and reset any other."""
        if client.host or client.is_http2:
            self._refuse(client, error)
        else:
            self._count_refusal(client, error)
            reset_on_close(client.sock)
            self._close(client)

    def _refuse_by_folder(self, client: OpenedClient, refusal: FolderRefusal) -> None:
        self._worker.flows.add(client.flow(None).refused(refusal.reason))
        is_lost = refusal.has_lost_data and has_unread_data(client.sock)
        if is_lost and self._log_limiter.should_log(None, client.host_port, time.monotonic()):
            log.warning(
                "a message to localhost:%d was dropped, because its sender had gone before its folder could be found: "
                "let it wait for the server to close, or run it with `appswitch app run`",
                client.host_port,
            )
        self._refuse_routed(client, refusal.error)

    def _refuse(self, client: OpenedClient, error: HttpError) -> None:
        self._leave(client)
        self._release_end(client)
        self._count_refusal(client, error)
        if client.is_unknown and has_unread_data(client.sock):
            self._report_unknown_user(client.host_port)
        self._refused.add(client.sock, client.encode(error))

    def _count_refusal(self, client: OpenedClient, error: HttpError) -> None:
        self._worker.counters.add("exposed_refused")
        if error.service and not (unread(client.sock) or b"").startswith(POLL):
            self._worker.flows.add(client.flow(error.service).refused())

    def _report_unknown_user(self, host_port: int) -> None:
        self._worker.counters.add("unknown_user_dropped")
        if self._log_limiter.should_log(None, host_port, time.monotonic()):
            log.warning(
                "a message to localhost:%d was dropped, because its sender had gone before its user could be checked: "
                "let it wait for the server to close, or publish the port with --expose",
                host_port,
            )
