"""Limits a browser's connection to its first request, by asking the server to close it afterwards.

Only the first request of a connection is routed. If that hides its page, as an image does under a strict referrer
policy, it follows the focus. The page's later requests would reuse the connection, although they name another copy.
"""

import _socket
from contextlib import closing, suppress
from socket import MSG_DONTWAIT, MSG_NOSIGNAL

from appswitch.channel import messages
from appswitch.features.apps.worker.waiting_clients import unread
from appswitch.model.apps.page_requests import closing_head
from appswitch.trap.supervisor_link import SupervisorLink


def splice(splices: SupervisorLink, client: _socket.socket, server: _socket.socket) -> None:
    """Move a client's head to the server with `Connection: close`, and have the rest copied. This closes `server`."""
    with closing(server), suppress(OSError):  # either of them has reset its connection
        size, head = closing_head(unread(client) or b"")
        client.recv(size, MSG_DONTWAIT)
        if server.send(head, MSG_DONTWAIT | MSG_NOSIGNAL) == len(head):
            splices.send(messages.Splice(server.fileno(), client.fileno()))
