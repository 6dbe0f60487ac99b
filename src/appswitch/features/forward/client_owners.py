"""Finds the user of a client at the machine's loopback, even if it has sent its data and closed before its turn.

The kernel shows a closed socket's user only until its FIN is acknowledged, which after data takes 40 ms. So while
clients are queued, a thread keeps listing the sockets that are closing, and remembers their users.
"""

import select
import socket
import threading
import time
from collections.abc import Sequence
from contextlib import suppress

from appswitch.limits.bounded_dict import BoundedDict
from appswitch.linux.sockets import sock_diag

#: Seconds between two listings.
_INTERVAL = 0.01
_MAX_REMEMBERED = 1 << 16


class ClientOwners:
    """Takes a sock_diag socket of the machine's network namespace, and the listeners to watch."""

    def __init__(self, netlink: socket.socket, listeners: Sequence[int]) -> None:
        self._netlink = netlink
        self._lock = threading.Lock()
        #: The users of closed sockets, by SO_COOKIE, which the kernel never reuses.
        self._closed = BoundedDict[int, int](_MAX_REMEMBERED)
        self._queues = select.poll()
        for fd in listeners:
            self._queues.register(fd, select.POLLIN)
        #: It ends when a listener is shut down.
        self.thread = threading.Thread(target=self._watch, daemon=True)
        self.thread.start()

    def find(self, client: tuple[bytes, int], server: tuple[bytes, int]) -> int | None:
        """Return the uid of an accepted client, or None if that is unknown."""
        with self._lock:
            return sock_diag.tcp_owner(client, server, self._netlink, self._closed)

    def _watch(self) -> None:
        while all(events == select.POLLIN for _, events in self._queues.poll()):
            time.sleep(_INTERVAL)
            if self._queues.poll(0):
                with self._lock, suppress(OSError):  # clients that stay unknown are refused
                    for cookie, uid in sock_diag.closing_tcp_owners(self._netlink):
                        self._closed[cookie] = uid
