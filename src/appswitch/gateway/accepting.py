"""Taking connections from a listening socket."""

from __future__ import annotations

import _socket
import errno
import logging
import select
import socket
from collections.abc import Callable

from appswitch.header.refused import Refused
from appswitch.linux.event_loop import EventLoop
from appswitch.linux.timers import Timer
from appswitch.peer.tcp import socket_of

log = logging.getLogger("appswitch.gateway")

BACKLOG = 4096
_AT_ONCE, _PAUSE = 32, 0.1
_OUT_OF = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)


class Acceptor:
    """`admit` gets each connection, with the address and port of its other end. `resume` ends a pause."""

    def __init__(
        self,
        loop: EventLoop,
        listener: socket.socket,
        admit: Callable[[_socket.socket, str, int], None],
        resume: Callable[[], object] | None = None,
    ) -> None:
        self._loop, self._listener, self._admit = loop, listener, admit
        self._pause = Timer(loop, resume or self.start)
        self._watching = False

    def start(self) -> None:
        if not self._watching:
            self._loop.watch(self._listener.fileno(), select.EPOLLIN, self._ready)
            self._watching = True

    def stop(self) -> None:
        """Call before the listener is shut down or closed."""
        self._pause.cancel()
        self._loop.forget(self._listener.fileno())
        self._watching = False

    def _ready(self, _events: int) -> None:
        for _ in range(_AT_ONCE):
            try:
                fd, address = self._listener._accept()  # type: ignore[attr-defined]
            except OSError as error:
                if error.errno in _OUT_OF:
                    log.warning("clients are waiting, because the gateway cannot accept them: %s", error.strerror)
                if error.errno in (*_OUT_OF, errno.EINVAL):  # EINVAL: the previous gateway shut it down as it left
                    self.stop()
                    self._pause.start(_PAUSE)
                return
            self._admit(socket_of(fd), address[0], address[1])


def log_rejection(refused: Refused) -> None:
    log.info("a connection to the gateway was reset: %s", refused)
