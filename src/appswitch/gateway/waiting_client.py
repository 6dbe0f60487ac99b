"""Detects that a client disconnects while the gateway is still connecting on its behalf."""

import _socket
import select
from collections.abc import Callable

from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.sockets import tcp, tcp_queues
from appswitch.linux.sockets.splice import LINGER_TIMEOUT


class WaitingClient:
    """Watches a client's socket, and calls `on_disconnect` after a reset, unless `stop` is called first.

    A FIN also counts as a disconnect, unless `may_half_close` is true. In that case, unread data that preceded a reset
    delays the call by `LINGER_TIMEOUT`, so that it can still be delivered.
    """

    def __init__(
        self, loop: EventLoop, sock: _socket.socket, on_disconnect: Callable[[], None], *, may_half_close: bool
    ) -> None:
        self._loop, self._sock, self._on_disconnect, self._may_half_close = loop, sock, on_disconnect, may_half_close
        self._timer = 0
        loop.watch(sock.fileno(), 0 if may_half_close else select.EPOLLRDHUP, self._check)

    def stop(self) -> None:
        self._loop.cancel(self._timer)
        self._loop.forget(self._sock.fileno())

    def _check(self, _events: int) -> None:
        is_gone = tcp.has_failed(self._sock) if self._may_half_close else not tcp.is_established(self._sock)
        if is_gone:
            self.stop()
            if self._may_half_close and tcp_queues.unread(self._sock):
                self._timer = self._loop.call_later(LINGER_TIMEOUT, self._on_disconnect)
            else:
                self._on_disconnect()
