"""Connects a client to a server that must not get the first bytes as they are. The gateway process copies the rest.

Only the first request of a connection is routed. So a browser's request gets `Connection: close` if the next one on its
connection could belong to another copy. And a client of HTTP/2 loses its answer to the switch's prompt.
"""

import _socket
from collections.abc import Callable
from contextlib import closing, suppress
from socket import MSG_DONTWAIT, MSG_NOSIGNAL

from appswitch.control.channel import messages
from appswitch.features.apps.worker.waiting_clients import unread
from appswitch.trap.supervisor_link import SupervisorLink

#: Given a client's data so far, it returns how many of the first bytes to replace, and what to send in their place.
type Edit = Callable[[bytes], tuple[int, bytes]]


def splice(splices: SupervisorLink, client: _socket.socket, server: _socket.socket, edit: Edit) -> None:
    """Move a client's edited start to the server, and have the rest copied. This closes `server`."""
    with closing(server), suppress(OSError):  # either of them has reset its connection
        size, start = edit(unread(client) or b"")
        client.recv(size, MSG_DONTWAIT)
        if server.send(start, MSG_DONTWAIT | MSG_NOSIGNAL) == len(start):
            splices.send(messages.Splice(server.fileno(), client.fileno()))
