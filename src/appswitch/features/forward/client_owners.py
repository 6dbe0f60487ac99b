"""Checks the users of a forwarder's clients. While clients are queued, a thread remembers those that are closing."""

import select
import socket
import threading
import time
from collections.abc import Sequence

from appswitch.peer.client_users import LISTING_INTERVAL, ClientUsers, Endpoint


class ClientOwners:
    """Takes a sock_diag socket of the machine's network namespace, and the listeners to watch."""

    def __init__(self, netlink: socket.socket, listeners: Sequence[int]) -> None:
        self._clients = ClientUsers(netlink)
        self._lock = threading.Lock()
        self._queues = select.poll()
        for fd in listeners:
            self._queues.register(fd, select.POLLIN)
        #: It ends when a listener is shut down.
        self.thread = threading.Thread(target=self._watch, daemon=True)
        self.thread.start()

    def find(self, fd: int, client: Endpoint, server: Endpoint) -> int | None:
        """Return the uid of an accepted client, or None if that is unknown. Either way, detach its `fin_filter`."""
        with self._lock:
            uid = self._clients.user(fd, client, server)
            self._clients.release(fd, client, server)
        return uid

    def _watch(self) -> None:
        while all(events == select.POLLIN for _, events in self._queues.poll()):
            time.sleep(LISTING_INTERVAL)
            if self._queues.poll(0):
                with self._lock:
                    self._clients.remember_closing()
