"""Finds the user of a container who has sent a datagram, so that the relay can send it on as that user.

Firewall rules that match by owner (`-m owner`, `meta skuid`) check the credentials with which a socket was created.
"""

import time
from contextlib import suppress

from appswitch.linux.isolation import namespace
from appswitch.linux.process import credentials, procfs
from appswitch.linux.process.credentials import Credentials
from appswitch.linux.sockets.udp_diag import UdpDiag

#: Seconds for which the list of users is kept, because making it reads every process of the host.
_MAX_AGE = 1.0


class ContainerUsers:
    """The users of the processes in one network namespace, whose sockets `diag` lists."""

    def __init__(self, diag: UdpDiag) -> None:
        self._diag = diag
        self._by_uid: dict[int, Credentials] = {}
        self._expires_at = 0.0

    def at(self, port: int) -> Credentials | None:
        """Return the user of the socket at a UDP port. If there is none, guess: any user is likelier than root."""
        uid = next((sock.uid for sock in self._diag.bound() if sock.port == port), None) if port else None
        if time.monotonic() > self._expires_at or (uid is not None and uid not in self._by_uid):
            self._scan()
        if uid is None:
            return self._by_uid[max(self._by_uid)] if self._by_uid else None
        return self._by_uid.setdefault(uid, Credentials(uid, uid, []))

    def _scan(self) -> None:
        own = namespace.of_socket(self._diag.socket.fileno())
        self._by_uid = {}
        self._expires_at = time.monotonic() + _MAX_AGE
        for pid in procfs.processes():
            if procfs.network_namespace(pid) == own:
                with suppress(OSError):  # it has exited
                    user = credentials.of_thread(pid)
                    self._by_uid.setdefault(user.uid, user)
