"""One process's load-balancing state, for model/routing/balance.py: round-robin positions, and open connections.

A `row` is one instance of a service, as the service table has it.

Each worker has its own positions, so equal instances can differ by one connection for each worker. close() is not
trapped, so least-connections asks the kernel which are open: at most every 5 ms, and for at most a tenth of the time.
"""

import socket
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from random import Random
from typing import Final

from appswitch.linux.sockets import sock_diag
from appswitch.model.address import pack
from appswitch.model.routing import balance
from appswitch.model.service import TCP, Service
from appswitch.peer.hosts import Hosts
from appswitch.table.connections.ends import REMOTE, read_ends_among

#: The minimum seconds between samples, and the maximum fraction of its time that a worker spends on sampling.
_MIN_INTERVAL, _MAX_TIME_FRACTION = 0.005, 0.1


class Balancer:
    """Orders a service's instances for a connection. Call `count` with that order when the connection is made."""

    def __init__(self, hosts: Hosts, connections: OpenConnections, *, prefer_local: bool = True) -> None:
        self._hosts, self._connections, self._prefer_local = hosts, connections, prefer_local
        self.turns: Final[dict[tuple[bytes, int], int]] = {}
        self._random = Random()

    def order_for(self, rows: Sequence[Service], client: bytes, program: int = 0) -> Sequence[Service]:
        """Return the instances in the order in which the client with this virtual IP should try them."""
        turn = self.turns.get((rows[0].vip, rows[0].port), 0) if rows else 0
        connections = partial(self._connections.count_to, program)
        silent = self._hosts.silent()
        return balance.order(rows, turn, self._random, silent, client, connections, prefer_local=self._prefer_local)

    def count(self, ordered: Sequence[Service]) -> None:
        """Advance the service's round-robin position, and count a connection to the first instance."""
        if len(ordered) > 1:
            service = ordered[0].vip, ordered[0].port
            self.turns[service] = self.turns.get(service, 0) + 1
            self._connections.add(ordered[0])


class OpenConnections:
    """Estimates the connections that this host's clients have open to each instance, for least-connections balancing.

    close() is not trapped, so the kernel is sampled periodically (sock_diag). Connections made since then are added.
    `local_tcp` returns the cookies of servers' local TCP sockets, and `files` the workers' files of socket records.
    """

    def __init__(
        self, diag: socket.socket, local_tcp: Callable[[], set[int]], files: Callable[[], Iterable[str]]
    ) -> None:
        self._diag, self._local_tcp, self._files = diag, local_tcp, files
        #: Whether to sample the host's TCP sockets too: those to other hosts, and those of published ports.
        self._include_host_tcp = False
        self._valid_until = 0.0
        #: The counts by program and port, by listener's cookie, by remote address and port, and by host and instance.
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
