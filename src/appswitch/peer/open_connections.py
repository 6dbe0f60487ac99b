"""Estimates the connections that this host's clients have open to each instance, for least-connections balancing.

close() is not trapped, so the kernel is sampled periodically (sock_diag). Connections made since then are added.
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

#: The minimum seconds between samples, and the maximum fraction of its time that a worker spends on sampling.
_MIN_INTERVAL, _MAX_TIME_FRACTION = 0.005, 0.1


class OpenConnections:
    """`local_tcp` returns the cookies of servers' local TCP sockets, `files` the workers' files of socket records."""

    def __init__(
        self, diag: socket.socket, local_tcp: Callable[[], set[int]], files: Callable[[], Iterable[str]]
    ) -> None:
        self._diag, self._local_tcp, self._files = diag, local_tcp, files
        #: Whether to sample the host's TCP sockets too: those to other hosts, and those of published ports.
        self._include_host_tcp = False
        self._valid_until = 0.0
        self._accepted: Counter[tuple[int, int]] = Counter()
        self._queued: dict[int, int] = {}
        self._remote: Counter[tuple[bytes, int]] = Counter()
        self._added: Counter[tuple[str, int]] = Counter()

    def count_to(self, client: int, row: Service) -> int:
        """Return the open connections to an instance. `client` is the asking program, or 0 for a published port."""
        if row.proto != TCP:
            return 0
        if (row.remote or not client) and not self._include_host_tcp:
            self._include_host_tcp, self._valid_until = True, 0.0  # resample, because the last sample omitted them
        if (now := time.monotonic()) >= self._valid_until:
            with suppress(OSError):  # on failure, keep the last sample
                self._sample()
            self._valid_until = now + max(_MIN_INTERVAL, (time.monotonic() - now) / _MAX_TIME_FRACTION)
        added = self._added[row.host, row.instance]
        if row.remote:
            return added + self._remote[pack(row.real[0].partition("%")[0]), row.real[1]]
        return added + self._accepted[row.program, row.port] + self._queued.get(row.cookie, 0)

    def add(self, row: Service) -> None:
        """Count a new connection until the next sample."""
        if time.monotonic() < self._valid_until:
            self._added[row.host, row.instance] += 1

    def _sample(self) -> None:
        peers = sock_diag.tcp_peers(self._diag) if self._include_host_tcp else {}
        live = sock_diag.unix_cookies(self._diag).union(peers, self._local_tcp())
        ends = (end for path in self._files() for end in read_ends_among(path, live))
        self._accepted = Counter((end.program, end.local[1]) for end in ends if end.server and end.kind != REMOTE)
        self._queued, self._remote = sock_diag.unix_queues(self._diag), Counter(peers.values())
        self._added.clear()
