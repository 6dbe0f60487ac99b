"""Helpers for accepting connections, shared by the gateway's ingress and egress listeners."""

from __future__ import annotations

import _socket
import logging
import socket
from collections.abc import Callable

from appswitch.header.refused import HeaderRefused
from appswitch.linux.acceptor import Acceptor
from appswitch.linux.event_loop import EventLoop
from appswitch.linux.timers import Callback
from appswitch.peer.tcp import socket_of

log = logging.getLogger("appswitch.gateway")

BACKLOG = 4096


def new_acceptor(
    loop: EventLoop,
    listener: socket.socket,
    admit: Callable[[_socket.socket, str, int], None],
    on_shutdown: Callback = lambda: None,
) -> Acceptor:
    """Return an acceptor that passes each connection to `admit`, with the peer's address and port."""
    return Acceptor(
        loop,
        listener.fileno(),
        lambda fd, peer: admit(socket_of(fd), *peer[:2]),
        _log_exhaustion,
        on_shutdown=on_shutdown,
    )


def _log_exhaustion(error: OSError) -> None:
    log.warning("clients are waiting, because the gateway cannot accept them: %s", error.strerror)


def log_rejection(reason: HeaderRefused) -> None:
    log.info("a connection to the gateway was reset: %s", reason)
