"""Taking connections from a listening socket."""

from __future__ import annotations

import _socket
import errno
import logging
import select
import socket
from collections.abc import Callable

from appswitch.gateway.context import Context
from appswitch.header.refused import Refused
from appswitch.peer.tcp import socket_of

log = logging.getLogger("appswitch.gateway")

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
                    context.loop.call_later(_PAUSE, lambda: watch(context, listener, admit))
                return
            admit(socket_of(fd), address[0], address[1])

    if listener.fileno() >= 0:
        context.loop.watch(listener.fileno(), select.EPOLLIN, ready)


def log_rejection(refused: Refused) -> None:
    log.info("a connection to the gateway was reset: %s", refused)
