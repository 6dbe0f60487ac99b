"""Looks a name up with the C library in a thread, so that a slow DNS server does not delay open connections."""

import _socket
import asyncio
import os
import socket
from collections.abc import Callable, Sequence
from concurrent.futures.thread import ThreadPoolExecutor

from appswitch.features.forward.job import LOCALHOST

#: The most addresses of one name that a connect tries.
_MAX_ADDRESSES = 32


def addresses_of(host: str, flags: int = 0) -> list[str]:
    """Return a host's addresses in the order in which to try them, or none if it is unknown. This may block."""
    try:
        answers = _socket.getaddrinfo(os.fsencode(host), None, socket.AF_UNSPEC, socket.SOCK_STREAM, 0, flags)
    except OSError:
        return []
    return list(dict.fromkeys(str(address) for *_, (address, *_) in answers))[:_MAX_ADDRESSES]


class Resolver:
    """Resolves one host. It has no cache, because the switch's honours TTLs and renews an allow list's grants."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._fixed = ["127.0.0.1", "::1"] if host == LOCALHOST else addresses_of(host, socket.AI_NUMERICHOST)
        self._thread = ThreadPoolExecutor(1)
        #: The last lookup. Callers share it while it is in progress.
        self._lookup: asyncio.Future[list[str]] | None = None

    def resolve(self, callback: Callable[[Sequence[str]], None]) -> None:
        """Call `callback` with the result of `addresses_of`, now or in a later turn of the loop."""
        if self._fixed:
            callback(self._fixed)
            return
        if self._lookup is None or self._lookup.done():
            self._lookup = asyncio.wrap_future(self._thread.submit(addresses_of, self._host))
        self._lookup.add_done_callback(lambda lookup: callback(lookup.result()))
