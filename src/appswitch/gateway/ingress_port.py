"""A published TCP port at one address. It listens only while an instance can take its clients.

Otherwise it stays bound, so that nobody else gets it, and the kernel refuses clients: then load balancers and clients
with several addresses move on, which they would not after a reset.
"""

from __future__ import annotations

import _socket
import logging
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from socket import SO_ACCEPTCONN, SO_REUSEADDR, SOL_SOCKET

from appswitch.gateway.accepting import BACKLOG, new_acceptor
from appswitch.gateway.context import Context
from appswitch.gateway.target import Target
from appswitch.linux.timers import Timer
from appswitch.model.publication import client_families

log = logging.getLogger("appswitch.gateway")

#: Seconds until a port listens again that the previous gateway shut down as it exited.
_REOPEN_DELAY = 0.1

Admit = Callable[[Target, _socket.socket, str, int], None]


class IngressPort:
    """`sock` is bound. If it comes from an earlier gateway, it may be listening and have clients in its queue."""

    def __init__(self, context: Context, sock: socket.socket, target: Target, admit: Admit) -> None:
        self._sock, self._target = sock, target
        self._families = client_families(context.settings.balancers, v4=sock.family == socket.AF_INET)
        self._reopen = Timer(context.loop, self.update)
        self._acceptor = new_acceptor(
            context.loop, sock, partial(admit, target), lambda: self._reopen.start(_REOPEN_DELAY)
        )

    def update(self) -> bool:
        """Listen or refuse, by the instances that there are now. Returns whether it listens."""
        sock, wanted = self._sock, any(self._target.is_served(v4=v4) for v4 in self._families)
        listens = bool(sock.getsockopt(SOL_SOCKET, SO_ACCEPTCONN))
        if wanted and (listens or self._listen()):
            self._acceptor.start()
            return True
        self.stop()
        if listens:
            with suppress(OSError):  # the previous gateway has just done the same
                sock.shutdown(socket.SHUT_RDWR)
        sock.setsockopt(SOL_SOCKET, SO_REUSEADDR, 0)  # or another process could take the port
        return False

    def stop(self) -> None:
        """Stop accepting, and leave the socket as it is."""
        self._reopen.cancel()
        self._acceptor.stop()

    def _listen(self) -> bool:
        try:
            self._sock.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1)  # its earlier connections may still be there
            self._sock.listen(BACKLOG)
        except OSError as error:
            address, port = self._sock.getsockname()[:2]
            log.warning("the gateway cannot listen on port %d at %s, and will retry: %s", port, address, error.strerror)
            return False
        return True
