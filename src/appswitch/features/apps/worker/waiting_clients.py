"""Peeks at the clients that the worker retains until they name a host, and sends errors to those that it refuses."""

import _socket
import resource
import select
from contextlib import suppress
from functools import partial
from socket import MSG_DONTWAIT, MSG_NOSIGNAL, MSG_PEEK, SHUT_WR, SO_LINGER, SOL_SOCKET

from appswitch.linux.sockets.tcp import END_AT_CLOSE
from appswitch.model.apps.opening_http import MAX_HEAD
from appswitch.trap.events import Events

#: Seconds that a client may take to send its header, and to read an error.
TIMEOUT = 10.0
#: The maximum number of a worker's clients that have not named a host. A burst may connect long before it sends. They
#: may also take no more than a third of the worker's limit of open files. Beyond that, the oldest is closed.
MAX_READING = 16_384
#: The maximum number of a worker's clients that are reading an error. Beyond it, the oldest is closed.
MAX_REFUSED = 256
#: Seconds until a silent client gets a stand-in, and until a client of HTTP/2 is prompted for its request.
SILENCE = 0.1
#: Seconds until a few words without an end count as another protocol.
PAUSE = 0.5
#: Seconds of silence after which a request that has named plain `localhost` is judged without the rest of its head.
HEAD_PAUSE = 2.0
#: The maximum number of listeners whose protocol is remembered.
MAX_LEARNED = 4096
#: Edge-triggered, because bytes that were only peeked at keep a socket readable.
MORE_DATA = select.EPOLLIN | select.EPOLLRDHUP | select.EPOLLET
HANGUP = select.EPOLLRDHUP | select.EPOLLHUP | select.EPOLLERR
_PEEK = int(MSG_PEEK | MSG_DONTWAIT)


def reading_limit() -> int:
    """Return how many clients may be retained until they name a host, given the worker's limit of open files."""
    return min(MAX_READING, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 3)


def unread(sock: _socket.socket) -> bytes | None:
    """Peek at a socket. Return None if there is no data yet, and no bytes if the peer has closed or reset it."""
    try:
        return sock.recv(MAX_HEAD, _PEEK)
    except BlockingIOError:
        return None
    except OSError:
        return b""


class RefusedClients:
    """Responds, then reads until the client closes. Closing with unread data would reset it, and lose the response."""

    def __init__(self, events: Events) -> None:
        self._events = events
        #: The handle of each socket's watch and its timer, oldest first.
        self._waiting: dict[_socket.socket, tuple[int, int]] = {}

    def add(self, sock: _socket.socket, response: bytes) -> None:
        """Take ownership of a client's socket, and send it the response."""
        with suppress(OSError):  # the client is gone, which `_discard` notices
            sock.setsockopt(SOL_SOCKET, SO_LINGER, END_AT_CLOSE)
            sock.send(response, MSG_DONTWAIT | MSG_NOSIGNAL)
            sock.shutdown(SHUT_WR)
        if len(self._waiting) >= MAX_REFUSED:
            self._close(next(iter(self._waiting)))
        handle = self._events.watch(sock.fileno(), lambda _: self._discard(sock))
        self._waiting[sock] = handle, self._events.call_later(TIMEOUT, partial(self._close, sock))

    def _discard(self, sock: _socket.socket) -> None:
        try:
            if sock.recv(1 << 16, MSG_DONTWAIT):
                return
        except BlockingIOError:
            return
        except OSError:
            pass
        self._close(sock)

    def _close(self, sock: _socket.socket) -> None:
        handle, timer = self._waiting.pop(sock)
        self._events.cancel(timer)
        self._events.unwatch(sock, handle)
        sock.close()
