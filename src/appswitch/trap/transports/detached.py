"""A connect that the worker completes on a socket of its own, with no call of the program's in hand."""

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
    """Whoever does the connecting sets `abort`, and ends with one call of `succeed` or `fail`."""

    def __init__(self, worker: Worker, program: TrappedProgram, end: End) -> None:
        self.worker, self.program, self.end = worker, program, end
        #: Called if the program gives up first.
        self.abort: Callable[[], object] = lambda: None
        #: Called before the program gets the connection. An errno makes the connect fail after all.
        self.veto: Callable[[], int] = lambda: 0

    def new_socket(self, family: int) -> _socket.socket:
        """A non-blocking socket of the host's, with the program's user and options. Raises OSError."""
        with ExitStack() as on_failure:
            sock = on_failure.enter_context(closing(_socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)))
            if self.program.identity.uid != os.geteuid():
                os.fchown(sock.fileno(), self.program.identity.uid, -1)  # for rules that go by a socket's user
            copy_to_remote(self.end.options, sock)
            on_failure.pop_all()
        return sock

    @abstractmethod
    def succeed(self, real: _socket.socket) -> None:
        """Takes ownership of `real`, which is connected and carries nothing but the program's data from here on."""

    @abstractmethod
    def fail(self, code: int) -> None: ...
