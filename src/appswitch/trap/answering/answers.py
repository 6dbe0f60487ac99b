"""Delays whatever lets a program run until the worker has finished the current event.

A handler works on copies of the program's sockets. If the program ran while one was open, its close() would not be the
last: epoll would still report the socket, the peer would see no end of file, and the port would stay bound. So answers
are queued, and the event loop sends them after the handler has returned.
native/core/seccomp/answers.c is the C version.
"""

import _socket
import os
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from appswitch.peer import handoff

#: What `Events.send_answers` has to run, oldest first.
queued: Final[deque[Callable[[], object]]] = deque()


def send_carrier(carrier: _socket.socket, server_fd: int, addresses: handoff.ConnectionAddresses) -> None:
    """Queue a connection at a listener. The carrier closes after this event, and so after our copies of the socket."""
    handoff.send(carrier, server_fd, addresses)
    queued.appendleft(partial(os.close, carrier.detach()))
