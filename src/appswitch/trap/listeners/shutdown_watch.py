"""Notices when a program shuts a listener down, and resets the clients in its queue, as the kernel does for TCP.

shutdown() is not trapped, because programs call it on every connection. An epoll reports it instead. The registration
lasts as long as the socket, and does not keep that open.
"""

import os
import select
import socket
from collections.abc import Callable
from contextlib import suppress

from appswitch.linux import libc
from appswitch.linux.isolation import namespace
from appswitch.linux.sockets import sock_diag
from appswitch.linux.sockets.view import view
from appswitch.trap.events import Events
from appswitch.trap.inspection.socket_finder import SocketFinder
from appswitch.trap.program import TrappedProgram
from appswitch.trap.sockets import Listener

_ONCE_AT_SHUTDOWN = select.EPOLLRDHUP | select.EPOLLONESHOT


class ShutdownWatch:
    """Calls `on_shutdown` with a watched listener. One may go unreported, so the caller must also poll."""

    def __init__(self, events: Events, diag: socket.socket, on_shutdown: Callable[[Listener], object]) -> None:
        self._events = events
        self._diag = diag
        self._on_shutdown = on_shutdown
        #: Each listener's event handle, and what finds it among its program's descriptors, by cookie.
        self._watched: dict[int, tuple[int, SocketFinder]] = {}
        #: Closes an accepted carrier, and resets the connection that it brings.
        self.reset_carrier: Callable[[int], None] = os.close

    def add(self, program: TrappedProgram, listener: Listener, fd: int) -> None:
        """Watch a listener, of whose Unix socket `fd` is a copy."""
        with suppress(OSError):  # the user has too many epoll registrations
            handle = self._events.watch(fd, lambda _: self._on_shutdown(listener), _ONCE_AT_SHUTDOWN)
            self._watched[listener.cookie] = handle, _finder(program, listener, os.fstat(fd).st_ino)

    def recover(self, program: TrappedProgram, listener: Listener, inode: int) -> None:
        """Watch a listener that an earlier worker has created, if one of the program's processes has it."""
        with suppress(OSError):
            if (fd := _finder(program, listener, inode).copy()) >= 0:
                with libc.closing_fd(fd):
                    self.add(program, listener, fd)

    def remove(self, listener: Listener) -> None:
        if (watched := self._watched.pop(listener.cookie, None)) is not None:
            self._events.forget(watched[0])

    def find_and_reset(self, listener: Listener) -> None:
        """Reset the clients in the queue of a watched listener that was shut down, unless it has been closed too."""
        if (watched := self._watched.get(listener.cookie)) is None:
            return
        if (fd := watched[1].copy(lambda: listener.cookie in sock_diag.unix_queues(self._diag))) >= 0:
            with libc.closing_fd(fd):
                self.reset_queue(fd)

    def reset_queue(self, fd: int) -> None:
        """Reset the clients in the queue of the Unix listener `fd`. It must be shut down, or accept() would block."""
        with suppress(OSError):  # the queue is empty
            while True:
                self.reset_carrier(view(fd)._accept()[0])  # type: ignore[attr-defined]


def _finder(program: TrappedProgram, listener: Listener, inode: int) -> SocketFinder:
    return SocketFinder(namespace.of_socket(program.diag.fileno()), inode, listener.holder)
