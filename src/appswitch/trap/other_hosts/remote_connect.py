"""Runs the dialer (`peer.dialer`), which tries a service's instances on other hosts in turn, on a program's socket.

All attempts reuse one socket of the host's network, so a failover also works for a program that already has it. The
socket may be blocking, because nothing here waits. A *header* tells the other host the client's identity. It is sent
in the SYN (RFC 7413 without its cookie), which saves a round trip, or else before any of the program's data. A `row` is
an instance's entry in the service table, and `row.real` the host address and port at which it is reached.
"""

import _socket
import errno
import fcntl
import os
import select
import socket
from collections.abc import Callable, Sequence
from contextlib import closing
from socket import AF_INET6
from typing import Final, NamedTuple

from appswitch.linux.events.timers import Timer
from appswitch.linux.sockets import tcp
from appswitch.model.identity import Tags
from appswitch.model.policy.party import Party
from appswitch.model.service import Service
from appswitch.peer.dialer import CONNECT_TIMEOUT, Dialer, State
from appswitch.peer.hosts import Hosts
from appswitch.table.telemetry.counters import Counters
from appswitch.trap.answering.waiting_calls import WaitingCall
from appswitch.trap.events import Events
from appswitch.trap.other_hosts.handshakes import Handshakes

#: How many times a connect() on which no call waits is polled before it is forgotten.
_MAX_POLLS = 20

Address = tuple[bytes, int]


def host_family(family: int, rows: Sequence[Service]) -> int:
    """Return the family for the host's socket: the program's, unless an instance needs IPv6."""
    return AF_INET6 if any(":" in row.real[0] for row in rows) else family


class RemoteConnect(Dialer):
    """One connect() to other hosts. `client` and `server` are virtual addresses; `rows` the ordered instances."""

    #: Borrowed for the duration of a call: a lasting copy would keep the socket open after the program closes it.
    _sock: _socket.socket

    def __init__(
        self,
        hosts: Hosts,
        counters: Counters,
        family: int,
        rows: Sequence[Service],
        client: Address,
        server: Address,
        tags: Tags,
        party: Party,
    ) -> None:
        super().__init__(hosts, filter(hosts.reaches, rows))
        self._counters = counters
        self._client, self._tags, self._party = client, tags, party
        #: The virtual address that the header names as the server's.
        self.target = server
        self.family = host_family(family, rows)
        #: Whether the program already has the socket, so that its own data may be sent next.
        self.handed_over = False
        #: Whether SO_ERROR has reported success while the next instance was still being tried.
        self.promised = False
        #: Whether this class made the socket non-blocking.
        self.set_nonblocking = False
        #: The program's call that is parked until the outcome is known.
        self.waiting: WaitingCall | None = None
        #: When the program's connect() began, by `linux.events.clock`. That identifies its flows.
        self.called_at = 0
        #: The part of the header that must be sent before any other data.
        self.unsent = b""
        self._header_in_syn = False

    def is_unattended(self) -> bool:
        """Return whether no call waits for this connect. A cancelled call does not count."""
        return self.waiting is None or not self.waiting.is_pending()

    def should_sample(self) -> bool:
        """Return whether to sample this connect's outcome, to learn whether the path drops data in the SYN."""
        return self._header_in_syn and self._hosts.peer(self.row.real[0]).is_check_due(self.started_at)

    def start(self, sock: _socket.socket) -> State:
        self._sock = sock
        tcp.search_all_ports(sock)
        return self.next()

    def take_over(self, unsent: bytes) -> None:
        """Continue the C extension's connect to the first instance. `unsent` did not fit in the SYN."""
        self._begin(self._rows.pop(0))
        self._header_in_syn, self.unsent = True, unsent

    def resume(self, row: Service, started_at: float) -> None:
        """Continue a connect whose header the C extension has sent to `row`, and whose socket the program has."""
        self._rows = [other for other in self._rows if other is not row]
        self._begin(row)
        self.started_at, self._header_in_syn, self.handed_over = started_at, True, True

    def check(self, sock: _socket.socket) -> int | None:
        """Poll the socket. Returns 0 if connected, the errno if all instances have failed, and otherwise None."""
        self._sock = sock
        state = self.poll()
        if state is State.CONNECTING:
            return None
        return self.code if state is State.FAILED else 0

    def established(self, sock: _socket.socket) -> None:
        """Finish a connect that the caller found established. Raises OSError, without failover, if it no longer is."""
        self._complete_header(sock)
        self._connected()

    def _is_eligible(self, row: Service) -> bool:
        return self._hosts.reaches(row)  # this host may have left the cluster meanwhile

    def _open(self) -> bool:
        if self.attempts > 1:
            self._counters.add("passed_over")
        sock, real = self._sock, self.row.real
        self.unsent = self._hosts.header(self.row, self._client, self.target, self._tags, self._party)
        self._header_in_syn = self.handed_over or self._hosts.peer(real[0]).takes_early_data(self.started_at)
        if self._header_in_syn:
            try:
                self.unsent = tcp.fast_open(sock, real, self.unsent)
            except OSError as error:
                if error.errno != errno.EOPNOTSUPP or self.handed_over:
                    raise
                self._header_in_syn = False  # bit 0 of net.ipv4.tcp_fastopen is not set
        if not self._header_in_syn:
            fcntl.fcntl(sock.fileno(), fcntl.F_SETFL, os.O_NONBLOCK)
            self.set_nonblocking = True
            tcp.connect(sock, real)
        return self._is_ready()

    def _is_ready(self) -> bool:
        if connected := tcp.is_connected(self._sock):
            self._complete_header(self._sock)
        return connected

    def _complete_header(self, sock: _socket.socket) -> None:
        rest, self.unsent = self.unsent, b""
        if rest:
            tcp.send_header(sock, rest)
        if self._header_in_syn:
            now = self._clock()
            # One retransmission is normal: most servers do not take the data from the SYN.
            lost = now - self.started_at > CONNECT_TIMEOUT / 2 and tcp.retransmissions(sock) > 1
            if self._hosts.peer(self.row.real[0]).early_data_sent(self.started_at, now, lost=lost):
                self._counters.add("early_data_lost")

    def _abort(self, error: OSError) -> None:
        tcp.disconnect(self._sock)


class _Tracked(NamedTuple):
    dialer: RemoteConnect
    #: Returns a descriptor for the program's socket, or -1 once that is closed.
    copy_socket: Callable[[], int]


class RemoteConnects:
    """The unfinished connects on sockets that programs already have, by socket cookie.

    They are polled periodically, so that an unresponsive instance is skipped even if no call waits. A failed socket is
    left as it is until the program asks for the result.
    """

    def __init__(self, events: Events, handshakes: Handshakes) -> None:
        self._events, self._handshakes = events, handshakes
        self._by_cookie: Final[dict[int, _Tracked]] = {}

    def __bool__(self) -> bool:
        return bool(self._by_cookie or self._handshakes.by_cookie)

    def get(self, cookie: int) -> RemoteConnect | None:
        """Return a socket's unfinished connect. If the C extension still has it, Python takes it over first."""
        self._handshakes.escalate(cookie)
        entry = self._by_cookie.get(cookie)
        return None if entry is None else entry.dialer

    def add(self, cookie: int, dialer: RemoteConnect, copy: Callable[[], int]) -> None:
        """Track a connect. `copy` returns a descriptor for the program's socket, or -1 once that is closed."""
        self._by_cookie[cookie] = _Tracked(dialer, copy)
        self._events.call_at(dialer.started_at + CONNECT_TIMEOUT, lambda: self._poll(cookie, dialer, _MAX_POLLS))

    def forget(self, cookie: int) -> None:
        self._by_cookie.pop(cookie, None)

    def record_outcome(self, dialer: RemoteConnect, fd: int) -> None:
        """Record how the last instance answers, when the program will not ask again. It keeps the socket's error."""
        watch = select.epoll()  # unlike a copy of the socket, this does not hide the program's close()
        watch.register(fd, select.EPOLLOUT)

        def finish(_: int = 0) -> None:
            timeout.cancel()
            self._events.unwatch(watch.fileno(), handle)
            with watch:
                for _, events in watch.poll(0):
                    dialer.record(errno.ECONNREFUSED if events & select.EPOLLHUP else 0)

        handle = self._events.watch(watch.fileno(), finish, select.EPOLLIN)
        timeout = Timer(self._events, finish)
        timeout.start(CONNECT_TIMEOUT)

    def _poll_later(self, cookie: int, dialer: RemoteConnect, polls_left: int) -> None:
        self._events.call_later(CONNECT_TIMEOUT, lambda: self._poll(cookie, dialer, polls_left))

    def _poll(self, cookie: int, dialer: RemoteConnect, polls_left: int) -> None:
        if self.get(cookie) is not dialer:
            return
        if not dialer.is_unattended():
            self._poll_later(cookie, dialer, polls_left)
            return
        fd = self._by_cookie[cookie].copy_socket()
        if fd < 0:  # the program has closed the socket
            self.forget(cookie)
            return
        with closing(_socket.socket(dialer.family, socket.SOCK_STREAM, 0, fd)) as sock:
            is_settled = not tcp.has_failed(sock) and _advance(dialer, sock)
        if is_settled or polls_left == 0:
            self.forget(cookie)
        else:
            self._poll_later(cookie, dialer, polls_left - 1)


def _advance(dialer: RemoteConnect, sock: _socket.socket) -> bool:
    """Move on to the next instance if the current one is overdue. Return whether the connect needs no more polls."""
    attempts_before = dialer.attempts
    outcome = dialer.check(sock)
    if outcome is not None:
        return outcome == 0  # a failure stays tracked, until the program asks for it
    if dialer.attempts > attempts_before:
        dialer.record(0)  # as for the first instance: the socket may be closed before the next poll
    # After a failover it stays tracked, because the program may have seen the error and ask about it.
    return not dialer.more and dialer.attempts == 1
