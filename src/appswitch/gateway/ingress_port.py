"""A published TCP port at one address of the gateway. It listens only while an instance can take its clients.

Otherwise it stays bound, so that no other process can take the port, and the kernel refuses clients. Load balancers and
clients with several addresses try the next address after a refusal, which they would not do after a reset.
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

#: Seconds before a port listens again after the previous gateway process shut it down on exit.
_REOPEN_DELAY = 0.1

Admit = Callable[[Target, _socket.socket, str, int], None]


class IngressPort:
    """Switches the bound socket `sock` between listening and refusing. An inherited one may already be listening."""

    def __init__(self, context: Context, sock: socket.socket, target: Target, admit: Admit) -> None:
        self._sock, self._target = sock, target
        self._families = client_families(context.settings.balancers, v4=sock.family == socket.AF_INET)
        self._reopen = Timer(context.loop, self.update)
        self._acceptor = new_acceptor(
            context.loop, sock, partial(admit, target), lambda: self._reopen.start(_REOPEN_DELAY)
        )

    def update(self) -> bool:
        """Listen or refuse, depending on the current instances. Return whether the port is listening."""
        sock, should_listen = self._sock, any(self._target.is_served(v4=v4) for v4 in self._families)
        is_listening = bool(sock.getsockopt(SOL_SOCKET, SO_ACCEPTCONN))
        if should_listen and (is_listening or self._listen()):
            self._acceptor.start()
            return True
        self.stop()
        if is_listening:
            with suppress(OSError):  # the previous gateway process has just shut it down
                sock.shutdown(socket.SHUT_RDWR)
        sock.setsockopt(SOL_SOCKET, SO_REUSEADDR, 0)  # otherwise another process could bind the port
        return False

    def stop(self) -> None:
        """Stop accepting, and leave the socket as it is."""
        self._reopen.cancel()
        self._acceptor.stop()

    def _listen(self) -> bool:
        try:
            self._sock.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1)  # earlier connections may still use the port
            self._sock.listen(BACKLOG)
        except OSError as error:
            address, port = self._sock.getsockname()[:2]
            log.warning("the gateway cannot listen on port %d at %s, and will retry: %s", port, address, error.strerror)
            return False
        return True
