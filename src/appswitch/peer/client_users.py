"""Finds the user of a client at the machine's loopback, even if it has sent its data and closed before its turn.

The kernel shows a closed socket's user only until its FIN is acknowledged, which after data takes 40 ms. `fin_filter`
prevents that acknowledgment where it can. Elsewhere, the server lists the closing sockets while clients are queued.
"""

import math
import select
import socket
import time
from contextlib import suppress

from appswitch.linux.sockets import fin_filter, sock_diag
from appswitch.linux.sockets.view import view
from appswitch.util.limits.bounded_dict import BoundedDict

#: Seconds between two listings.
LISTING_INTERVAL = 0.01
#: Beyond this number of closed sockets, the user of the oldest is forgotten.
_MAX_REMEMBERED = 1 << 16

#: An address, as IPv6, and a port.
type Endpoint = tuple[bytes, int]


class ClientUsers:
    """Takes a sock_diag socket of the machine's network namespace. `fd` is the accepted socket of a client."""

    def __init__(self, netlink: socket.socket) -> None:
        self._netlink = netlink
        #: The users of closed sockets, by SO_COOKIE, which the kernel never reuses.
        self._closed = BoundedDict[int, int](_MAX_REMEMBERED)
        self._listed_at = -math.inf

    def user(self, fd: int, client: Endpoint, server: Endpoint) -> int | None:
        """Return the uid of a client, or None if that is unknown."""
        try:
            uid = sock_diag.tcp_owner(client, server, self._netlink, self._closed)
        except OSError:
            return None
        poll = select.poll()
        poll.register(fd, 0)  # this reports a reset, after which another user's socket may have the client's port
        return None if poll.poll(0) else uid

    def inode(self, client: Endpoint, server: Endpoint) -> int:
        """Return the inode of a client's socket, or 0 if it has closed that."""
        try:
            return sock_diag.tcp_inode(client, server, self._netlink)
        except OSError:
            return 0

    def release(self, fd: int, client: Endpoint, server: Endpoint) -> None:
        """Detach a client's `fin_filter`. If it has closed, its data ends now, and not only when it repeats its FIN."""
        with suppress(OSError):  # it has been reset
            if fin_filter.detach(fd) and sock_diag.has_only_fin_left(client, server, self._netlink):
                view(fd).shutdown(socket.SHUT_RD)

    def remember_closing(self) -> None:
        """Remember the users of all sockets that are closing, unless that has just been done."""
        if sock_diag.keeps_uid_after_close() and (now := time.monotonic()) >= self._listed_at + LISTING_INTERVAL:
            self._listed_at = now
            with suppress(OSError):  # clients that stay unknown are refused
                for cookie, uid in sock_diag.closing_tcp_owners(self._netlink):
                    self._closed[cookie] = uid
