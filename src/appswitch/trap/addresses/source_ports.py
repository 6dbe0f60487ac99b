"""Chooses the virtual source ports of TCP clients that bind none.

Servers tell their clients apart by address and port, so a port must not come round again while its connection is open.
"""

import random
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain, filterfalse

from appswitch.linux.sockets.sockopt import FIRST_EPHEMERAL_PORT, LAST_EPHEMERAL_PORT
from appswitch.table.connections.ends import SocketRecords
from appswitch.util.limits.bounded_dict import BoundedDict

#: The source ports of one address, which are divided among the workers. If seven eighths of a worker's ports are taken,
#: clients share ports, and servers see substitutes (`peer_ports`).
PORTS = range(FIRST_EPHEMERAL_PORT, LAST_EPHEMERAL_PORT + 1)
#: The source addresses whose position is remembered. Beyond this, each address continues at a random port.
_MAX_ADDRESSES = 65_536
#: With more ends than this, it takes too long to ask the kernel for the closed ones in each pass over the ports.
#: Recently closed connections then count as open.
_MAX_ENDS_TO_SWEEP = 16_384
#: If a smaller share of the ports is free, passes would be too frequent, so connections share ports.
_MIN_FREE_SHARE = 1 / 8


class SourcePorts:
    """Hands out each address's free ports in sequence (RFC 6056, 3.3). Workers use disjoint sets."""

    def __init__(self, worker: int, workers: int, ends: SocketRecords) -> None:
        self._ports = PORTS[worker::workers]
        self._ends = ends
        # 127.0.0.0/8 alone has more addresses than the limit.
        self._by_address = BoundedDict[bytes, Iterator[int]](_MAX_ADDRESSES, evict_all=True)
        #: The addresses that had connections before this object existed, such as under the previous worker.
        self._inherited = {end.local[0] for end in ends}

    def next(self, source: bytes) -> int:
        if (ports := self._by_address.get(source)) is None:
            ports = self._by_address[source] = chain.from_iterable(self._passes(source))
        return next(ports)

    def forget(self, source: bytes) -> None:
        """Drop the position of an address that none of the worker's programs has any more."""
        self._by_address.pop(source, None)

    def _passes(self, source: bytes) -> Iterator[Iterable[int]]:
        """Yield the ports of each pass. The C core iterates over them, and runs Python only between passes."""
        rest = self._ports[random.randrange(len(self._ports)) :]
        yield self._free(source, rest) if source in self._inherited else rest
        while True:
            yield self._free(source, self._ports)

    def _free(self, source: bytes, ports: range) -> Iterable[int]:
        taken = self._taken(source)
        if len(taken) > len(self._ports) // 2 and len(self._ends) <= _MAX_ENDS_TO_SWEEP:
            with suppress(OSError):  # the kernel cannot list sockets right now
                self._ends.forget_closed()
            taken = self._taken(source)
        if len(taken) > len(self._ports) * (1 - _MIN_FREE_SHARE):
            return ports
        return filterfalse(taken.__contains__, ports)

    def _taken(self, source: bytes) -> set[int]:
        """Return this worker's ports that connections from an address have. Some of those may be closed."""
        return {end.local[1] for end in self._ends if end.local[0] == source and end.local[1] in self._ports}
