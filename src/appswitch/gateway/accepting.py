"""Taking connections from a listening socket, and reading the header that they begin with."""

from __future__ import annotations

import _socket
import errno
import logging
import select
import socket
from collections.abc import Callable
from typing import TypeVar

from appswitch.gateway.context import Context
from appswitch.header import proxy2
from appswitch.header.refused import Refused, Truncated
from appswitch.peer.tcp import reset, socket_of

log = logging.getLogger("appswitch.gateway")
T = TypeVar("T")

#: Seconds for a header, and how many connections may wait for theirs: one more resets the oldest.
HEADER_TIME, WAITING = 10.0, 1024
BACKLOG = 4096
_AT_ONCE, _PAUSE = 32, 0.1
_OUT_OF = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)


def watch(context: Context, listener: socket.socket, admit: Callable[[_socket.socket, str, int], None]) -> None:
    """`admit` gets each connection, with the address and port of its other end."""

    def ready(_events: int) -> None:
        for _ in range(_AT_ONCE):
            try:
                fd, address = listener._accept()  # type: ignore[attr-defined]
            except OSError as error:
                if error.errno in _OUT_OF:
                    log.warning("clients wait, for the gateway cannot accept them: %s", error.strerror)
                    context.loop.forget(listener.fileno())
                    context.loop.after(_PAUSE, lambda: watch(context, listener, admit))
                return
            admit(socket_of(fd), address[0], address[1])

    if listener.fileno() >= 0:
        context.loop.watch(listener.fileno(), select.EPOLLIN, ready)


class Headers:
    """Connections that wait for theirs. They do not count against the limit, so strangers cannot fill that."""

    def __init__(self, context: Context) -> None:
        self._context = context
        #: The oldest first, with their timers.
        self.waiting: dict[_socket.socket, int] = {}

    def read(self, sock: _socket.socket, parse: Callable[[bytes], tuple[int, T]], then: Callable[[T], None]) -> None:
        """`parse` gives the header's size and what it says, or raises Refused. What follows stays in the socket."""
        loop = self._context.loop

        def look(events: int) -> None:
            try:
                size, said = parse(sock.recv(proxy2.LARGEST + 1, socket.MSG_PEEK | socket.MSG_DONTWAIT))
                sock.recv(size, socket.MSG_DONTWAIT)
            except (BlockingIOError, Truncated):
                if events & select.EPOLLRDHUP and _has_ended(sock):
                    self._give_up(sock, "missing", "it ended before its header did")
            except Refused as refused:
                self._give_up(sock, refused.reason, str(refused))
            except OSError:
                self._give_up(sock, "missing", "it ended before its header did")
            else:
                self._stop(sock)
                then(said)

        if len(self.waiting) >= WAITING:
            self._give_up(next(iter(self.waiting)), "timeout", "too many connections wait for their headers")
        self.waiting[sock] = loop.after(HEADER_TIME, lambda: self._give_up(sock, "timeout", "no header came in time"))
        loop.watch(sock.fileno(), select.EPOLLIN | select.EPOLLRDHUP | select.EPOLLET, look)

    def _give_up(self, sock: _socket.socket, reason: str, why: str) -> None:
        self._stop(sock)
        self._context.counters.add(f"header_{reason}")
        log.info("a connection to the gateway was reset: %s", why)
        reset(sock)

    def _stop(self, sock: _socket.socket) -> None:
        self._context.loop.cancel(self.waiting.pop(sock))
        self._context.loop.forget(sock.fileno())


def _has_ended(sock: _socket.socket) -> bool:
    """An event may be for a socket that had this one's number a moment ago."""
    return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) != b"\1"  # TCP_ESTABLISHED
