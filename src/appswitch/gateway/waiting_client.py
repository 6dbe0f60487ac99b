"""Noticing that a client gives up while the gateway still connects on its behalf."""

from __future__ import annotations

import _socket
import select
from collections.abc import Callable

from appswitch.gateway.linger import LINGER_TIMEOUT
from appswitch.linux import tcp_queues
from appswitch.linux.event_loop import EventLoop
from appswitch.peer import tcp


class WaitingClient:
    """Calls `gave_up` after a reset, unless `stop` comes first. Data that preceded the reset gets some more time.

    A FIN counts only without `may_half_close`.
    """

    def __init__(
        self, loop: EventLoop, sock: _socket.socket, gave_up: Callable[[], None], *, may_half_close: bool
    ) -> None:
        self._loop, self._sock, self._gave_up, self._may_half_close = loop, sock, gave_up, may_half_close
        self._timer = 0
        loop.watch(sock.fileno(), 0 if may_half_close else select.EPOLLRDHUP, self._check)

    def stop(self) -> None:
        self._loop.cancel(self._timer)
        self._loop.forget(self._sock.fileno())

    def _check(self, _events: int) -> None:
        if tcp.has_failed(self._sock) if self._may_half_close else not tcp.is_established(self._sock):
            self.stop()
            if self._may_half_close and tcp_queues.unread(self._sock):
                self._timer = self._loop.call_later(LINGER_TIMEOUT, self._gave_up)
            else:
                self._gave_up()
