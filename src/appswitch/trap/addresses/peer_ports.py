"""Keeps a server from seeing two open connections from one address and port.

The programs of one name share their address, but each host chooses their source ports alone, and each program may bind
any port. So accept() shows the later of two such clients under a substitute port. The accepted socket's record keeps
the true port too, by which the two ends of a connection are matched.
"""

import random
import time
from contextlib import suppress

from appswitch.linux.sockets.sockopt import FIRST_EPHEMERAL_PORT, LAST_EPHEMERAL_PORT
from appswitch.table.connections.ends import INGRESS, TCP, SocketRecord, SocketRecords
from appswitch.trap.inspection.accepted_sockets import AcceptedSockets

#: Servers such as NFS's trust a low port, so it is replaced by another one.
_PRIVILEGED_PORTS = range(512, 1024)
#: The ranges of substitutes, in their order. No host gives a client the ports of the first two.
_SUBSTITUTES = (
    range(LAST_EPHEMERAL_PORT + 1, 1 << 16),
    range(_PRIVILEGED_PORTS.stop, FIRST_EPHEMERAL_PORT),
    range(FIRST_EPHEMERAL_PORT, LAST_EPHEMERAL_PORT + 1),
)
_TRIES_PER_RANGE = 64
#: Listing sockets may take this share of the worker's time, on average over this many seconds.
_LISTING_SHARE = 0.05
_LISTING_PERIOD = 10.0


class PeerPorts:
    """Chooses the ports that servers see."""

    def __init__(self, ends: SocketRecords, accepted: AcceptedSockets) -> None:
        self._ends = ends
        self._accepted = accepted
        self._next_listing_at = 0.0

    def assign(self, end: SocketRecord) -> None:
        """Register an accepted end, with a substitute port if its program has an open connection of the same names.

        The C core calls this only if it finds another end with those names. An outside client keeps its real port.
        """
        by_names = self._ends.by_names
        earlier = self._ends.get(by_names.get(end.names, 0))
        if earlier is not None and earlier is not end and end.kind != INGRESS and self._may_be_open(earlier):
            self._ends.set_substitute_port(end, self._free_port(end))
        by_names[end.names] = end.cookie

    def _may_be_open(self, end: SocketRecord) -> bool:
        """Return whether an end's socket exists. That is assumed while there is no time left to ask the kernel."""
        if end.closed:
            return False
        now = time.monotonic()
        if now >= self._next_listing_at:
            started_at = time.process_time()
            with suppress(OSError):  # the kernel cannot list sockets right now
                self._forget_closed(end)
            pause = (time.process_time() - started_at) / _LISTING_SHARE
            self._next_listing_at = max(self._next_listing_at, now - _LISTING_PERIOD) + pause
        return self._ends.get(end.cookie) is not None

    def _forget_closed(self, like: SocketRecord) -> None:
        """Remove at least the closed ends of the same program and kind as this one, because close() is not trapped."""
        if like.kind != TCP:
            self._ends.forget_closed()
            return
        # That sweep would skip a program with few new connections.
        live = self._accepted.cookies(like.program) | self._accepted.untracked
        accepted = {end.cookie for end in self._ends if end.server and end.kind == TCP and end.program == like.program}
        self._ends.forget(*accepted - live)

    def _free_port(self, end: SocketRecord) -> int:
        """Return a port from which the server has no connection of this client's address, or 0 if none is found."""
        address, true_port = end.peer
        for ports in (_PRIVILEGED_PORTS,) if true_port < _PRIVILEGED_PORTS.stop else _SUBSTITUTES:
            for _ in range(_TRIES_PER_RANGE):
                port = random.choice(ports)
                if (end.program, end.local, (address, port)) not in self._ends.by_names:
                    return port
        return 0
