"""Allocates the virtual source ports of clients that have not bound one."""

from __future__ import annotations

import random
from collections.abc import Iterator
from itertools import chain, repeat

_FIRST, _LAST = 32768, 60999
_MAX_ADDRESSES = 65_536


class SourcePorts:
    """Hands out ports in sequence, so that they rarely collide (RFC 6056, 3.3). Workers use disjoint sets."""

    def __init__(self, worker: int, workers: int) -> None:
        self._ports = range(_FIRST + worker, _LAST + 1, workers)
        self._by_address: dict[bytes, Iterator[int]] = {}

    def next(self, source: bytes) -> int:
        ports = self._by_address.get(source)
        if ports is None:
            if len(self._by_address) >= _MAX_ADDRESSES:  # 127.0.0.0/8 alone has more addresses than this
                self._by_address.clear()
            rest = self._ports[random.randrange(len(self._ports)) :]
            ports = self._by_address[source] = chain(rest, chain.from_iterable(repeat(self._ports)))
        return next(ports)

    def forget(self, source: bytes) -> None:
        self._by_address.pop(source, None)
