"""Keeps a connection from a listener with TCP_DEFER_ACCEPT until its client has sent data, or the time has passed.

The worker that makes or admits the connection retains the server's socket, so that the listener does not become
readable. A connection that is queued nevertheless, as by a gateway or after a wait for queue space, is retained when
accept() takes it out. Such a listener gets only TCP connections, whose age the kernel knows. So no deadline has to be
passed on.
"""

import errno
import math
import os
import resource
import select
import socket
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from appswitch.linux.events.timers import Timer
from appswitch.linux.sockets.tcp import idle_seconds, reset_on_close
from appswitch.linux.sockets.view import view
from appswitch.model.service import Service
from appswitch.peer import handoff
from appswitch.peer.backlog_waiters import BacklogWaiters
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table.connections.ends import TCP, UNIX
from appswitch.table.store import Table
from appswitch.trap import options
from appswitch.trap.events import NOBODY, Events
from appswitch.trap.listeners import listener_options
from appswitch.trap.listeners.listeners import Listeners
from appswitch.trap.sockets import Listener

#: The connections that a worker retains for one listener. Further ones are delivered at once, as the kernel does when
#: it needs SYN cookies. The same applies when all of them take a quarter of the worker's limit of open files.
MAX_DEFERRED = 1024
#: Seconds by which a deadline may be missed, so that those of many connections are served together.
_PRECISION = 0.05
#: The number of connections that are delivered before other events are served.
_BATCH = 32


class Deferred(NamedTuple):
    """A retained connection. `listener` is None if it is another worker's. `client` is a program here, or 0."""

    row: Service
    addresses: ConnectionAddresses
    listener: Listener | None
    client: int


@dataclass(slots=True)
class _Target:
    """A listener for which connections are retained, with its option's value and their number."""

    row: Service
    listener: Listener | None
    seconds: int
    count: int = 0


#: A retained connection as it is stored: its listener, the carrier's message, the deadline and the client's program.
#: Each connection of such a server passes here, and a plain tuple is cheaper.
_Retained = tuple[_Target, bytes, float, int]


class DeferredConnections:
    """The connections that one worker retains.

    `redirect` takes ownership of a server's socket whose wait is over, if its listener is full or closed.
    """

    def __init__(
        self,
        table: Table,
        events: Events,
        listeners: Listeners,
        backlog_waiters: BacklogWaiters,
        redirect: Callable[[int, Deferred], None],
    ) -> None:
        self._table = table
        self._events = events
        self._listener_of = listeners.get
        self._backlog_waiters = backlog_waiters
        self._redirect = redirect
        #: The connections by our descriptor of the server's socket.
        self._retained: dict[int, _Retained] = {}
        #: Their listeners by cookie. One without connections stays until the next deadline.
        self._targets: dict[int, _Target] = {}
        self._limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 4
        #: The option's value at other workers' listeners, by cookie, for one version of the table.
        self._published: dict[int, int] = {}
        self._table_version = -1
        self._probe = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._epoll = select.epoll()
        events.watch(self._epoll.fileno(), self._on_data)
        self._timer = Timer(events, events.owned_by(NOBODY, self._on_deadline))
        self._next_deadline = math.inf

    def __bool__(self) -> bool:
        return bool(self._retained)

    def items(self) -> Iterator[tuple[int, Deferred]]:
        """Yield each connection, with our descriptor of the server's socket."""
        return ((fd, _describe(retained)) for fd, retained in self._retained.items())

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
        """Return whether to retain a new connection. It takes the usual way if the listener is closed or full."""
        return (
            self.seconds_at(row) > 0
            and self._has_room(self._target(row))
            and row.cookie not in self._backlog_waiters
            and self._probe.connect_ex(row.listener) == errno.EPROTOTYPE  # the listener does not notice this
        )

    def _target(self, row: Service) -> _Target:
        """Return a listener's record, brought up to date."""
        if (target := self._targets.get(row.cookie)) is None:
            target = self._targets[row.cookie] = _Target(row, self._listener_of(row.cookie), 0)
            self._wake_by(time.monotonic() + 1)
        target.row, target.seconds = row, self.seconds_at(row)
        return target

    def _has_room(self, target: _Target) -> bool:
        return target.count < MAX_DEFERRED and len(self._retained) < self._limit

    def retain(self, row: Service, fd: int, addresses: ConnectionAddresses, client: int = 0, age: float = 0.0) -> None:
        """Take ownership of the server's socket of a connection that was established `age` seconds ago."""
        if addresses.kind == TCP:
            reset_on_close(view(fd))  # as in the queue itself (`handoff.send`)
        self._target(row)
        self.retain_packed(row, fd, handoff.pack(addresses), client, age)

    def retain_packed(self, row: Service, fd: int, message: bytes, client: int, age: float = 0.0) -> bool:
        """Like `retain`, for a socket that is ready for the queue. Return whether the listener can take the next one.

        The C extension calls this, and relies on the result in place of `takes` while the listener is busy.
        """
        target = self._targets.get(row.cookie) or self._target(row)
        deadline = time.monotonic() + target.seconds - age
        retained = target, message, deadline, client
        try:
            self._epoll.register(fd, select.EPOLLIN)
        except OSError:  # the user has too many epoll registrations
            self._redirect(fd, _describe(retained))
            return False
        self._retained[fd] = retained
        target.count += 1
        if deadline < self._next_deadline:
            self._wake_by(deadline)
        return self._has_room(target) and row.cookie not in self._backlog_waiters

    def retain_if_idle(self, row: Service, fd: int, addresses: ConnectionAddresses) -> bool:
        """Retain a copy of an older connection if it still has to wait, and return whether so."""
        if addresses.kind == UNIX or handoff.poll_now(fd) or not self._has_room(self._target(row)):
            return False
        try:
            age = idle_seconds(view(fd))
            if age + _PRECISION >= self.seconds_at(row):
                return False
            copy = os.dup(fd)
        except OSError:  # no descriptor is free
            return False
        self.retain(row, copy, addresses, age=age)
        return True

    def _on_data(self, _events: int) -> None:
        for fd, events in self._epoll.poll(0, _BATCH):
            self._release(fd, is_reset=events & select.EPOLLHUP != 0)

    def _release(self, fd: int, is_reset: bool = False) -> None:
        self._epoll.unregister(fd)
        retained = target, message, _, _ = self._retained.pop(fd)
        target.count -= 1
        if is_reset and not _has_data(fd):  # the kernel forgets a connection that is reset so early
            os.close(fd)
            return
        try:
            handoff.queue(target.row.listener, fd, message)
        except OSError:
            self._redirect(fd, _describe(retained))

    def _on_deadline(self) -> None:
        now = time.monotonic()
        expired = [fd for fd, (_, _, deadline, _) in self._retained.items() if deadline <= now]
        for fd in expired[:_BATCH]:
            self._events.guard(self._release, fd)
        self._targets = {cookie: target for cookie, target in self._targets.items() if target.count}
        self._next_deadline = math.inf
        if self._retained:
            pause = 0.001 if len(expired) > _BATCH else _PRECISION
            self._wake_by(max(min(deadline for _, _, deadline, _ in self._retained.values()), time.monotonic() + pause))

    def _wake_by(self, deadline: float) -> None:
        if deadline < self._next_deadline:
            self._next_deadline = deadline
            self._timer.start_at(deadline)


def _describe(retained: _Retained) -> Deferred:
    target, message, _, client = retained
    return Deferred(target.row, handoff.unpack(message), target.listener, client)


def _has_data(fd: int) -> bool:
    try:
        return bool(view(fd).recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT))
    except OSError:
        return False
