"""Connects to the first of a host's addresses that accepts, without blocking (RFC 8305)."""

import _socket
import errno
import select
import socket
from collections.abc import Callable, Sequence

from appswitch.linux.events.acceptor import RETRY_DELAY
from appswitch.linux.events.event_loop import EventLoop

#: Seconds after which a name's next address is tried too.
_NEXT_ADDRESS_DELAY = 0.25
#: These results of a connect mean that the handshake has succeeded, even if the server has reset the connection since.
_CONNECTED = (0, errno.ECONNRESET, errno.EPIPE)
_STREAM = int(socket.SOCK_STREAM | socket.SOCK_NONBLOCK)


class Dial:
    """One connect to the first of some addresses that accepts. `on_result` gets the socket, or None and an errno."""

    def __init__(
        self,
        loop: EventLoop,
        addresses: Sequence[str],
        port: int,
        on_result: Callable[[_socket.socket | None, int], None],
    ) -> None:
        self._loop = loop
        self._addresses = list(addresses)
        self._port = port
        self._on_result = on_result
        self._pending: list[_socket.socket] = []
        self._first_error = 0
        self._timer = 0

    def try_next(self) -> None:
        """Start connecting to the next address. If none is left or pending, report the failure."""
        self._loop.cancel(self._timer)
        if not self._addresses:
            if not self._pending:
                self._on_result(None, self._first_error)
            return
        address = self._addresses.pop(0)
        try:
            sock = _socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, _STREAM)
        except OSError as error:
            if error.errno in (errno.EMFILE, errno.ENFILE):
                self._addresses.insert(0, address)
                self._timer = self._loop.call_later(RETRY_DELAY, self.try_next)
            else:
                self._fail(error.errno or errno.EINVAL)
            return
        if (code := sock.connect_ex((address, self._port))) != errno.EINPROGRESS:
            self._finish(sock, code)
            return
        self._await_handshake(sock)
        if self._addresses:
            self._timer = self._loop.call_later(_NEXT_ADDRESS_DELAY, self.try_next)

    def cancel(self) -> None:
        self._loop.cancel(self._timer)
        while self._pending:
            sock = self._pending.pop()
            self._loop.forget(sock.fileno())
            sock.close()

    def _await_handshake(self, sock: _socket.socket) -> None:
        self._pending.append(sock)
        self._loop.watch(sock.fileno(), select.EPOLLOUT, lambda _: self._on_writable(sock))

    def _on_writable(self, sock: _socket.socket) -> None:
        self._pending.remove(sock)
        self._loop.forget(sock.fileno())  # first, because the switch may replace the socket in the next call
        code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        poll = select.poll()
        poll.register(sock, select.POLLOUT)
        if not code and not poll.poll(0):  # the event was spurious, or the switch is trying another instance
            self._await_handshake(sock)
        else:
            self._finish(sock, code)

    def _finish(self, sock: _socket.socket, code: int) -> None:
        if code in _CONNECTED:
            self.cancel()
            self._on_result(sock, 0)
        else:
            sock.close()
            self._fail(code)

    def _fail(self, code: int) -> None:
        self._first_error = self._first_error or code
        self.try_next()
