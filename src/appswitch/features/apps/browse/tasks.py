"""Runs coroutines in an `EventLoop`, and has the socket operations for which they can wait.

asyncio cannot do this, because `Dial` and `Splices` need that loop.
"""

import _socket
import errno
import os
import queue
import select
import socket
import types
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures.thread import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any

from appswitch.features.forward.dial import Dial
from appswitch.features.forward.resolver import addresses_of
from appswitch.linux.events.event_loop import EventLoop

#: The number of names that are looked up at once. Further ones wait.
_MAX_LOOKUPS = 32
_RECEIVE_SIZE = 1 << 16

#: Begins an operation, and passes its result to the given function when it has one.
_Operation = Callable[[Callable[[Any], None]], object]


def start(coroutine: Coroutine[_Operation, Any, None], result: object = None) -> None:
    """Run a coroutine until it waits, and continue it whenever the awaited operation has a result."""
    try:
        operation = coroutine.send(result)
    except StopIteration:
        return
    operation(partial(start, coroutine))


@types.coroutine
def _result_of(operation: _Operation) -> Generator[_Operation, Any, Any]:
    return (yield operation)


class Sockets:
    """Operations on non-blocking sockets. They raise OSError, such as TimeoutError."""

    def __init__(self, loop: EventLoop) -> None:
        self._loop = loop
        self._lookups = ThreadPoolExecutor(_MAX_LOOKUPS)
        self._finished = queue.SimpleQueue[Callable[[], None]]()
        self._has_finished = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_SEMAPHORE)
        loop.on_readable(self._has_finished, self._on_lookup)

    async def receive(self, sock: _socket.socket, timeout: float, flags: int = 0) -> bytes:
        """Return some data. The end of the stream is an error."""
        while True:
            with suppress(BlockingIOError):
                if data := sock.recv(_RECEIVE_SIZE, flags):
                    return data
                raise ConnectionAbortedError
            await self._wait(sock, select.EPOLLIN, timeout)

    async def send(self, sock: _socket.socket, data: bytes, timeout: float) -> None:
        while data:
            try:
                data = data[sock.send(data, socket.MSG_NOSIGNAL) :]
            except BlockingIOError:
                await self._wait(sock, select.EPOLLOUT, timeout)

    async def connect(self, host: str, port: int) -> _socket.socket:
        """Return a connection to the first of a host's addresses that accepts."""
        addresses = ["::1", "127.0.0.1"] if host == "localhost" else addresses_of(host, socket.AI_NUMERICHOST)
        addresses = addresses or await _result_of(lambda resume: self._lookups.submit(self._look_up, host, resume))
        if not addresses:
            raise OSError(errno.EHOSTUNREACH, "its name does not resolve")

        def dial(resume: Callable[[object], None]) -> None:
            Dial(self._loop, addresses, port, lambda *result: resume(result)).try_next()

        outcome: tuple[_socket.socket | None, int] = await _result_of(dial)
        sock, code = outcome
        if sock is None:
            raise OSError(code, os.strerror(code))
        return sock

    async def _wait(self, sock: _socket.socket, events: int, timeout: float) -> None:
        def watch(resume: Callable[[bool], None]) -> None:
            def finish(is_ready: bool) -> None:
                self._loop.forget(sock.fileno())
                self._loop.cancel(timer)
                resume(is_ready)

            self._loop.watch(sock.fileno(), events, lambda _: finish(True))
            timer = self._loop.call_later(timeout, partial(finish, False))

        if not await _result_of(watch):
            raise TimeoutError

    def _look_up(self, host: str, resume: Callable[[list[str]], None]) -> None:
        """Resolve a name in a thread of the pool, and have the loop's thread continue with its addresses."""
        self._finished.put(partial(resume, addresses_of(host)))
        os.eventfd_write(self._has_finished, 1)

    def _on_lookup(self) -> None:
        os.eventfd_read(self._has_finished)
        self._finished.get()()
