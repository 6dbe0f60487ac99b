"""Reads the header at the start of a connection from another host, without consuming any of the data after it.

The peer is not authenticated yet, so the time for a header and the number of waiting connections are limited.

At most `MAX_WAITING` connections of a process wait for their header. Beyond that, the oldest is closed
(`header_timeout`).
"""

import _socket
import select
import socket
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

from appswitch.linux.sockets.tcp import reset
from appswitch.peer.header import proxy2
from appswitch.peer.header.refused import HeaderRefused, Missing, Timeout, Truncated
from appswitch.table.telemetry.counters import Counters

Callback = Callable[[], None]

#: Seconds. A header that is lost three times arrives after 7 s (RFC 6298).
HEADER_TIMEOUT = 10.0
MAX_WAITING = 1024
_NO_WAIT, _PEEK = int(socket.MSG_DONTWAIT), int(socket.MSG_DONTWAIT | socket.MSG_PEEK)


class ReaderProcess(Protocol):
    """What the reader needs of its process, which is a worker or the gateway."""

    @property
    def counters(self) -> Counters: ...

    def wait(self, sock: _socket.socket, events: int, ready: Callback, timeout: float, expired: Callback) -> Callback:
        """Watch a socket, with a timeout in seconds. Return a function that cancels both."""


@dataclass(slots=True, eq=False)
class Inbound[T]:
    """An accepted connection whose header is being read."""

    process: ReaderProcess
    sock: _socket.socket
    #: Returns the header's size and content. Raises Truncated if it needs more bytes, or another HeaderRefused.
    parse: Callable[[bytes], tuple[int, T]]
    #: Receives the content, and owns the socket from then on.
    accept: Callable[[T], None]
    #: Receives the reason why the connection was reset.
    rejected: Callable[[HeaderRefused], None]
    #: Connections of one group share a limit.
    group: int = 0
    received: bytes = b""

    def receive(self) -> T:
        """Return the header's content. Raises Truncated if it is still incomplete, or another HeaderRefused."""
        try:
            if not (piece := self.sock.recv(proxy2.MAX_SIZE + 1, _PEEK)):
                raise ConnectionResetError
            try:
                size, content = self.parse(self.received + piece)
            except Truncated:
                self.received += self.sock.recv(len(piece), _NO_WAIT)
                raise
            self.sock.recv(size - len(self.received), _NO_WAIT)
        except BlockingIOError:
            raise Truncated(len(self.received) + 1) from None
        except OSError:
            raise Missing("it closed before its header was complete") from None
        return content


class HeaderReader:
    """Waits for the headers of many connections. At either limit, the one that has waited longest is reset."""

    def __init__(self, limit: int = MAX_WAITING, group_limit: int = MAX_WAITING, timeout: float | None = None) -> None:
        self._limit, self._group_limit = limit, group_limit
        self._timeout = timeout or HEADER_TIMEOUT
        #: Oldest first, each with the function that stops its wait.
        self.waiting: dict[Inbound[Any], Callback] = {}
        self._groups: dict[int, dict[Inbound[Any], None]] = {}

    def read[T](self, inbound: Inbound[T]) -> None:
        """Read a connection's header. This ends in one call of its `accept` or `rejected`, now or later."""
        try:
            content = inbound.receive()
        except Truncated:
            if inbound not in self.waiting:
                self._wait(inbound)
        except HeaderRefused as refused:
            self._reject(inbound, refused)
        else:
            self._stop_waiting(inbound)
            inbound.accept(content)

    def _wait[T](self, inbound: Inbound[T]) -> None:
        for waiting, limit in ((self._groups.get(inbound.group, {}), self._group_limit), (self.waiting, self._limit)):
            if len(waiting) >= limit:
                self._reject(next(iter(waiting)), Timeout("too many connections have incomplete headers"))
        self.waiting[inbound] = inbound.process.wait(
            inbound.sock,
            select.EPOLLIN | select.EPOLLRDHUP,
            lambda: self.read(inbound),
            self._timeout,
            lambda: self._reject(inbound, Timeout("its header timed out")),
        )
        self._groups.setdefault(inbound.group, {})[inbound] = None

    def _stop_waiting[T](self, inbound: Inbound[T]) -> None:
        if stop := self.waiting.pop(inbound, None):
            stop()
            del self._groups[inbound.group][inbound]
            if not self._groups[inbound.group]:
                del self._groups[inbound.group]

    def _reject[T](self, inbound: Inbound[T], refused: HeaderRefused) -> None:
        self._stop_waiting(inbound)
        # First, so that it is counted before the peer sees the reset.
        inbound.process.counters.add(f"header_{refused.reason}")
        reset(inbound.sock)
        inbound.rejected(refused)
