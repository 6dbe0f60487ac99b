"""The base class for a connect that the worker completes on its own socket, outside of any trapped call."""

from __future__ import annotations

import _socket
import os
import socket
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import ExitStack, closing

from appswitch.table.ends import End
from appswitch.trap.program import TrappedProgram
from appswitch.trap.sockets import copy_to_remote
from appswitch.trap.worker import Worker


class DetachedConnect(ABC):
    """The code that connects sets `abort`, then calls `succeed` or `fail` once. `end` has the virtual addresses."""

    def __init__(self, worker: Worker, program: TrappedProgram, end: End) -> None:
        self.worker, self.program, self.end = worker, program, end
        #: Called if the program gives up first.
        self.abort: Callable[[], object] = lambda: None
        #: Called just before the program gets the connection. If it returns an errno, the connect fails instead.
        self.veto: Callable[[], int] = lambda: 0

    def new_socket(self, family: int) -> _socket.socket:
        """Return a non-blocking socket of the host's network, with the program's user and options. Raises OSError."""
        with ExitStack() as on_failure:
            sock = on_failure.enter_context(closing(_socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)))
            if self.program.identity.uid != os.geteuid():
                # For firewall rules that match a socket's owner.
                os.fchown(sock.fileno(), self.program.identity.uid, -1)
            copy_to_remote(self.end.options, sock)
            on_failure.pop_all()
        return sock

    @abstractmethod
    def succeed(self, real: _socket.socket) -> None:
        """Take ownership of `real`, which is connected, and from now on carries only the program's data."""

    @abstractmethod
    def fail(self, code: int) -> None: ...
