"""Looks a name up with the C library in a thread, so that a slow DNS server does not delay open connections."""

import _socket
import os
import socket
import threading
from collections.abc import Callable, Sequence

from appswitch.features.forward.job import LOCALHOST
from appswitch.linux.events.event_loop import EventLoop

#: The most addresses of one name that a connect tries.
_MAX_ADDRESSES = 32


def addresses_of(host: str, flags: int = 0) -> list[str]:
    """Return a host's addresses in the order in which to try them, or none if it is unknown. This may block."""
    try:
        answers = _socket.getaddrinfo(os.fsencode(host), None, socket.AF_UNSPEC, socket.SOCK_STREAM, 0, flags)
    except OSError:
        return []
    return list(dict.fromkeys(str(answer[4][0]) for answer in answers))[:_MAX_ADDRESSES]


class Resolver:
    """Resolves one host. It has no cache, because the switch's honours TTLs and renews an allow list's grants."""

    def __init__(self, loop: EventLoop, host: str) -> None:
        self._host = host
        self._addresses = ["127.0.0.1", "::1"] if host == LOCALHOST else addresses_of(host, socket.AI_NUMERICHOST)
        self._is_address = bool(self._addresses)
        #: The callers that share the lookup in progress.
        self._waiting: list[Callable[[Sequence[str]], None]] = []
        if not self._is_address:
            self._wanted = threading.Semaphore(0)
            self._done = os.eventfd(0, os.EFD_CLOEXEC)
            loop.on_readable(self._done, self._deliver)
            threading.Thread(target=self._look_up, daemon=True).start()

    def resolve(self, callback: Callable[[Sequence[str]], None]) -> None:
        """Call `callback` with the result of `addresses_of`, now or in a later turn of the loop."""
        if self._is_address:
            callback(self._addresses)
            return
        if not self._waiting:
            self._wanted.release()
        self._waiting.append(callback)

    def _look_up(self) -> None:
        while self._wanted.acquire():
            self._addresses = addresses_of(self._host)
            os.eventfd_write(self._done, 1)

    def _deliver(self) -> None:
        os.eventfd_read(self._done)
        addresses = self._addresses
        callbacks = self._waiting
        self._waiting = []
        for callback in callbacks:
            callback(addresses)
