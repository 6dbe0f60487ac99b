"""How many connections this host's clients have open to each instance.

close() is not trapped, so the kernel is asked now and then. Connections that are made in between are added.
"""

from __future__ import annotations

import socket
import time
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress

from appswitch.linux import sock_diag
from appswitch.model.address import pack
from appswitch.model.service import TCP, Service
from appswitch.table.ends import REMOTE, read_ends_among

#: Seconds that a sample holds at least; the part of its time that a worker may spend on samples.
_FRESH, _SHARE = 0.005, 0.1


class OpenConnections:
    """`local_tcp` gives the cookies of servers' open local TCP sockets; `files` gives all workers' files of ends."""

    def __init__(
        self, diag: socket.socket, local_tcp: Callable[[], set[int]], files: Callable[[], Iterable[str]]
    ) -> None:
        self._diag, self._local_tcp, self._files = diag, local_tcp, files
        #: Whether TCP sockets of the host count: those to other hosts, and those of published ports.
        self._of_host = False
        self._until = 0.0
        self._accepted: Counter[tuple[int, int]] = Counter()
        self._queued: dict[int, int] = {}
        self._remote: Counter[tuple[bytes, int]] = Counter()
        self._added: Counter[tuple[str, int]] = Counter()

    def to(self, client: int, row: Service) -> int:
        """`client`: the program that asks; 0 for a published port."""
        if row.proto != TCP:
            return 0
        if (row.remote or not client) and not self._of_host:
            self._of_host, self._until = True, 0.0  # the last sample has left them out
        if (now := time.monotonic()) >= self._until:
            with suppress(OSError):  # the last one must do
                self._sample()
            self._until = now + max(_FRESH, (time.monotonic() - now) / _SHARE)
        added = self._added[row.host, row.instance]
        if row.remote:
            return added + self._remote[pack(row.real[0].partition("%")[0]), row.real[1]]
        return added + self._accepted[row.program, row.port] + self._queued.get(row.cookie, 0)

    def add(self, row: Service) -> None:
        if time.monotonic() < self._until:
            self._added[row.host, row.instance] += 1

    def _sample(self) -> None:
        peers = sock_diag.tcp_peers(self._diag) if self._of_host else {}
        live = sock_diag.unix_cookies(self._diag).union(peers, self._local_tcp())
        ends = (end for path in self._files() for end in read_ends_among(path, live))
        self._accepted = Counter((end.program, end.local[1]) for end in ends if end.server and end.kind != REMOTE)
        self._queued, self._remote = sock_diag.unix_queues(self._diag), Counter(peers.values())
        self._added.clear()
