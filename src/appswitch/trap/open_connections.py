"""How many connections this host's clients have open to each instance.

close() is not trapped, so the kernel is asked now and then. Connections that are made in between are added.
"""

from __future__ import annotations

import socket
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress

from appswitch.linux import sock_diag
from appswitch.model.address import pack
from appswitch.model.service import TCP, Service
from appswitch.trap.program import Program
from appswitch.trap.sockets import REMOTE, read_ends_among

#: Seconds that a sample holds at least; the part of its time that a worker may spend on samples.
_FRESH, _SHARE = 0.005, 0.1


class OpenConnections:
    """`files` gives all workers' files of ends."""

    def __init__(
        self, diag: socket.socket, programs: Mapping[int, Program], files: Callable[[], Iterable[str]]
    ) -> None:
        self._diag, self._programs, self._files = diag, programs, files
        #: Programs that have asked, for a TCP connection on this host is in its client's namespace. 0: the host's.
        self._clients: set[int] = set()
        self._until = 0.0
        self._accepted: Counter[tuple[int, int]] = Counter()
        self._queued: dict[int, int] = {}
        self._remote: Counter[tuple[bytes, int]] = Counter()
        self._added: Counter[tuple[str, int]] = Counter()

    def to(self, client: int, row: Service) -> int:
        """`client`: the program that asks; 0 for a published port."""
        if row.proto != TCP:
            return 0
        if row.remote and 0 not in self._clients:
            self._until = 0.0  # the last sample has left other hosts out
        self._clients.add(0 if row.remote else client)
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
        self._clients &= {0, *self._programs}
        peers = sock_diag.tcp_peers(self._diag) if 0 in self._clients else {}
        live = sock_diag.unix_cookies(self._diag).union(peers)
        for number in self._clients - {0}:
            live |= self._programs[number].tcp_cookies() or set()
        ends = (end for path in self._files() for end in read_ends_among(path, live))
        self._accepted = Counter((end.program, end.local[1]) for end in ends if end.server and end.kind != REMOTE)
        self._queued, self._remote = sock_diag.unix_queues(self._diag), Counter(peers.values())
        self._added.clear()
