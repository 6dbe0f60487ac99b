"""Saves the DNS queries that wait for a server, so that the next relay process answers them.

A program's resolver would repeat a lost query only after several seconds.
"""

import itertools
import time
from collections.abc import Callable, Iterator
from typing import Any

from appswitch.relay.dns.query import Deliver
from appswitch.relay.recovery.journal import Journal

#: Only this many of the latest queries are saved, and only those of the last seconds are repeated.
_MAX_SAVED = 1024
_MAX_AGE = 5.0


class OpenQueries:
    def __init__(self, run_dir: str) -> None:
        self._journal = Journal(f"{run_dir}/state/relay-queries")
        self._inherited = list(self._journal.items())
        self._numbers = itertools.count(time.monotonic_ns())
        self.close = self._journal.close

    def track[Result](self, origin: tuple[Any, ...], deliver: Deliver, resolve: Callable[..., Result]) -> Result:
        """Call `resolve` with the keyword `deliver`. Unless it answers at once, save `origin` until it does."""
        key: bytes | None = b""

        def on_answer(answer: bytes | None) -> None:
            nonlocal key
            if key:
                self._journal.remove(key)
            key = None
            deliver(answer)

        result = resolve(deliver=on_answer)
        if key is not None:
            key = (number := next(self._numbers)).to_bytes(8)
            self._journal.remove((number - _MAX_SAVED).to_bytes(8))
            self._journal.put(key, (time.monotonic(), origin))
        return result

    def take_inherited(self) -> Iterator[tuple[Any, ...]]:
        """Yield the origins of the previous process's recent queries, once."""
        inherited = self._inherited
        self._inherited = []
        for key, (asked_at, origin, *_) in inherited:
            self._journal.remove(key)
            if time.monotonic() - asked_at < _MAX_AGE:
                yield origin
