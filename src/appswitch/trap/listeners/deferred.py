"""Keeps a connection from a listener with TCP_DEFER_ACCEPT until its client has sent data, or the time has passed.

The worker that makes or admits the connection holds the server's socket, so that the listener does not become readable.
A connection that is queued nevertheless, as by a gateway or after a wait for queue space, is held when accept() takes
it out. Such a listener gets only TCP connections, whose age the kernel knows. So no deadline has to be passed on.
"""

from __future__ import annotations

import errno
import math
import os
import resource
import select
import socket
import time
from collections.abc import Callable
from typing import Final, NamedTuple

from appswitch.linux.events.timers import Timer
from appswitch.linux.sockets.view import view
from appswitch.model.service import Service
from appswitch.peer import handoff
from appswitch.peer.backlog_waiters import BacklogWaiters
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.peer.tcp import idle_seconds
from appswitch.table.connections.ends import UNIX
from appswitch.table.store import Table
from appswitch.trap import options
from appswitch.trap.events import NOBODY, Events
from appswitch.trap.listeners import listener_options
from appswitch.trap.listeners.listeners import Listeners
from appswitch.trap.sockets import Listener

#: The connections that a worker holds for one listener. Further ones are delivered at once, as the kernel does when
#: it needs SYN cookies. The same applies when all of them take a quarter of the worker's limit of open files.
MAX_DEFERRED = 1024
#: Seconds by which a deadline may be missed, so that those of many connections are served together.
_PRECISION = 0.05
#: The number of connections that are delivered before other events are served.
_BATCH = 32


class Deferred(NamedTuple):
    """A held connection. `listener` is None if it is another worker's. `client` is a program of this worker, or 0."""

    row: Service
    addresses: ConnectionAddresses
    deadline: float
    listener: Listener | None
    client: int


class DeferredConnections:
    """The connections that one worker holds. `deliver` takes ownership of the server's socket when the wait is over."""

    def __init__(
        self,
        table: Table,
        events: Events,
        listeners: Listeners,
        backlog_waiters: BacklogWaiters,
        deliver: Callable[[int, Deferred], None],
    ) -> None:
        self._table = table
        self._events = events
        self._listener_of = listeners.get
        self._backlog_waiters = backlog_waiters
        self._deliver = deliver
        #: The connections by our descriptor of the server's socket, and their number by the listener's cookie.
        self.held: Final[dict[int, Deferred]] = {}
        self._counts: dict[int, int] = {}
        self._limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 4
        #: The option's value at other workers' listeners, by cookie, for one version of the table.
        self._published: dict[int, int] = {}
        self._table_version = -1
        self._probe = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._epoll = select.epoll()
        events.watch(self._epoll.fileno(), self._on_data)
        self._timer = Timer(events, events.owned_by(NOBODY, self._on_deadline))
        self._next_deadline = math.inf

    def seconds_at(self, row: Service) -> int:
        """Return for how long any worker's listener defers a connection, which for most is 0."""
        if row.transport != options.TCP:
            return 0
        if (listener := self._listener_of(row.cookie)) is not None:
            return listener.defer_seconds
        if (version := self._table.version()) != self._table_version:
            self._table_version, self._published = version, {}
        if (seconds := self._published.get(row.cookie)) is None:
            seconds = self._published[row.cookie] = listener_options.read_defer_seconds(row.cookie)
        return seconds

    def takes(self, row: Service) -> bool:
        """Return whether to hold a new connection. It takes the usual way if the listener is closed or full."""
        return (
            self.seconds_at(row) > 0
            and self._has_room(row.cookie)
            and row.cookie not in self._backlog_waiters
            and self._probe.connect_ex(row.listener) == errno.EPROTOTYPE  # the listener does not notice this
        )

    def _has_room(self, cookie: int) -> bool:
        return self._counts.get(cookie, 0) < MAX_DEFERRED and len(self.held) < self._limit

    def hold(self, row: Service, fd: int, addresses: ConnectionAddresses, client: int = 0, age: float = 0.0) -> None:
        """Take ownership of the server's socket of a connection that was established `age` seconds ago."""
        deadline = time.monotonic() + self.seconds_at(row) - age
        deferred = Deferred(row, addresses, deadline, self._listener_of(row.cookie), client)
        try:
            self._epoll.register(fd, select.EPOLLIN)
        except OSError:  # the user has too many epoll registrations
            self._deliver(fd, deferred)
            return
        self.held[fd] = deferred
        self._counts[row.cookie] = self._counts.get(row.cookie, 0) + 1
        if deadline < self._next_deadline:
            self._wake_at(deadline)

    def hold_if_idle(self, row: Service, fd: int, addresses: ConnectionAddresses) -> bool:
        """Hold a copy of an older connection if it still has to wait, and return whether so."""
        if addresses.kind == UNIX or handoff.poll_now(fd) or not self._has_room(row.cookie):
            return False
        try:
            age = idle_seconds(view(fd))
            if age + _PRECISION >= self.seconds_at(row):
                return False
            copy = os.dup(fd)
        except OSError:  # no descriptor is free
            return False
        self.hold(row, copy, addresses, age=age)
        return True

    def _on_data(self, _events: int) -> None:
        for fd, events in self._epoll.poll(0, _BATCH):
            deferred = self._remove(fd)
            if events & select.EPOLLHUP and not _has_data(fd):  # the kernel forgets a connection that is reset so early
                os.close(fd)
            else:
                self._deliver(fd, deferred)

    def _on_deadline(self) -> None:
        now = time.monotonic()
        expired = [fd for fd, deferred in self.held.items() if deferred.deadline <= now]
        for fd in expired[:_BATCH]:
            self._events.guard(self._deliver, fd, self._remove(fd))
        self._next_deadline = math.inf
        if self.held:
            pause = 0.001 if len(expired) > _BATCH else _PRECISION
            self._wake_at(max(min(deferred.deadline for deferred in self.held.values()), time.monotonic() + pause))

    def _wake_at(self, deadline: float) -> None:
        self._next_deadline = deadline
        self._timer.start_at(deadline)

    def _remove(self, fd: int) -> Deferred:
        self._epoll.unregister(fd)
        deferred = self.held.pop(fd)
        if count := self._counts.pop(deferred.row.cookie) - 1:
            self._counts[deferred.row.cookie] = count
        return deferred


def _has_data(fd: int) -> bool:
    try:
        return bool(view(fd).recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT))
    except OSError:
        return False
