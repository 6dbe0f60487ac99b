"""Notifies the router (the process that replicates the table to other hosts) of a write, by a datagram with the keys.

This takes microseconds, and never blocks or fails. The router recovers from a lost datagram by comparing everything
when the table's version has changed.
"""

import socket
from collections.abc import Sequence
from contextlib import suppress

from appswitch.table.codec import pack, unpack

SOCKET_NAME = "router.sock"
#: Sent in place of a key when one of this host's records has changed.
RECORDS = b"records"
#: If more keys than this have changed, none are sent, and the router compares everything.
MAX_KEYS = 200
_FLAGS = int(socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)


class RouterNotifier:
    """Sends notifications to the router's socket at `path`, which need not exist."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._socket: socket.socket | None = None

    def __call__(self, keys: Sequence[bytes]) -> None:
        """Report that these keys of services, or virtual IPs of claims, were written or deleted."""
        with suppress(OSError):  # there is no router, or it is busy and will compare later
            if self._socket is None:
                self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC)
            self._socket.sendto(pack(keys if len(keys) <= MAX_KEYS else []), _FLAGS, self._path)

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()


def read(datagram: bytes) -> list[bytes]:
    """Return the keys in a notification. An empty list means that everything must be compared."""
    return [bytes(key) for key in unpack(datagram)]
