"""Allocates the virtual source ports of clients that have not bound one."""

from __future__ import annotations

import random
from collections.abc import Iterator
from itertools import chain, repeat

_FIRST, _LAST = 32768, 60999
_KEPT = 65_536


class SourcePorts:
    """Hands out ports sequentially, so that connections from one address rarely share one (RFC 6056, 3.3).

    Each worker uses a disjoint set of ports.
    """

    def __init__(self, worker: int, workers: int) -> None:
        self._ours = range(_FIRST + worker, _LAST + 1, workers)
        self._of: dict[bytes, Iterator[int]] = {}

    def next(self, source: bytes) -> int:
        ports = self._of.get(source)
        if ports is None:
            if len(self._of) >= _KEPT:  # 127.0.0.0/8 alone has more addresses than this
                self._of.clear()
            rest = self._ours[random.randrange(len(self._ours)) :]
            ports = self._of[source] = chain(rest, chain.from_iterable(repeat(self._ours)))
        return next(ports)

    def forget(self, source: bytes) -> None:
        self._of.pop(source, None)
