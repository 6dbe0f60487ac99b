"""Looks names up, connects and receives, for the dialer's coroutines. The sockets are non-blocking."""

import _socket
import asyncio
import errno
import os
import socket
import threading
from collections.abc import Callable
from concurrent.futures.thread import ThreadPoolExecutor
from contextlib import suppress
from typing import cast
from weakref import WeakValueDictionary

from appswitch.features.apps.browse import pages
from appswitch.features.forward.resolver import addresses_of
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.sockets.dial import Dial
from appswitch.linux.sockets.splice import PIPE_SIZE, SPLICE_FLAGS, Splices

#: The numbers of lookups that run at once: for one zone, for all local names, and for all others. Further ones wait.
_MAX_ZONE_LOOKUPS, _MAX_LOCAL_LOOKUPS, _MAX_OTHER_LOOKUPS = 32, 64, 256
_LOOKUP_STACK_SIZE = 1 << 20
RECEIVE_SIZE = 1 << 16


class Connector:
    """Connects to hosts by name. A lookup cannot be interrupted, so a dead zone must not get all of the threads."""

    def __init__(self, loop: EventLoop) -> None:
        threading.stack_size(_LOOKUP_STACK_SIZE)
        self._loop = loop
        self._local_threads = ThreadPoolExecutor(_MAX_LOCAL_LOOKUPS)
        self._other_threads = ThreadPoolExecutor(_MAX_OTHER_LOOKUPS)
        self._zones = WeakValueDictionary[str, asyncio.Semaphore]()

    async def look_up(self, host: str) -> list[str]:
        """Return a host's addresses, or none if it is unknown. If this is cancelled while it waits, none is asked."""
        if addresses := ["::1", "127.0.0.1"] if host == "localhost" else addresses_of(host, socket.AI_NUMERICHOST):
            return addresses
        name = host.removesuffix(".")
        zone = self._zones.setdefault(".".join(name.split(".")[-2:]), asyncio.Semaphore(_MAX_ZONE_LOOKUPS))
        threads = self._local_threads if pages.is_local_name(name) else self._other_threads
        loop = asyncio.get_running_loop()
        await zone.acquire()
        lookup = threads.submit(addresses_of, host)
        lookup.add_done_callback(lambda _: loop.call_soon_threadsafe(zone.release))
        return await asyncio.wrap_future(lookup)

    async def connect(self, host: str, port: int) -> _socket.socket:
        """Return a connection to the first of a host's addresses that accepts. Raises OSError."""
        if not (addresses := await self.look_up(host)):
            raise OSError(errno.EHOSTUNREACH, "its name does not resolve")
        outcome = asyncio.Future[tuple[_socket.socket | None, int]]()
        dial = Dial(self._loop, addresses, port, lambda sock, code: outcome.set_result((sock, code)))
        dial.try_next()
        try:
            sock, code = await asyncio.shield(outcome)
        except asyncio.CancelledError:
            dial.cancel()
            if outcome.done() and (unused := outcome.result()[0]) is not None:
                unused.close()
            raise
        if sock is None:
            raise OSError(code, os.strerror(code))
        return sock


async def receive(sock: _socket.socket) -> bytes:
    """Return some data, or b"" at the end of the stream. Raises OSError."""
    return await asyncio.get_running_loop().sock_recv(cast(socket.socket, sock), RECEIVE_SIZE)


async def expect(sock: _socket.socket, timeout: float) -> bytes:
    """Return some data. Raises OSError, also after the timeout or at the end of the stream."""
    async with asyncio.timeout(timeout):
        if data := await receive(sock):
            return data
    raise ConnectionAbortedError


async def send(sock: _socket.socket, data: bytes) -> None:
    """Send all of the data. Raises OSError."""
    if data:
        await asyncio.get_running_loop().sock_sendall(cast(socket.socket, sock), data)


async def peek(sock: _socket.socket, size: int) -> bytes:
    """Wait for data, and return its start without taking it, or b"" at the end of the stream. Raises OSError."""
    loop = asyncio.get_running_loop()
    while True:
        with suppress(BlockingIOError):
            return sock.recv(size, socket.MSG_PEEK)
        await _until_ready(sock, loop.add_reader, loop.remove_reader)


async def move(source: _socket.socket, destination: _socket.socket, splices: Splices) -> bool:
    """Send the data that has arrived without copying it. Return False if that is impossible now. Raises OSError."""
    if (pipe := splices.take_pipe()) is None:
        return False
    loop, size, unsent = asyncio.get_running_loop(), 0, 0
    try:
        with suppress(BlockingIOError):
            size = unsent = os.splice(source.fileno(), pipe[1], PIPE_SIZE, flags=SPLICE_FLAGS)
        while unsent:
            try:
                unsent -= os.splice(pipe[0], destination.fileno(), unsent, flags=SPLICE_FLAGS)
            except BlockingIOError:
                await _until_ready(destination, loop.add_writer, loop.remove_writer)
    finally:
        if unsent:
            splices.discard_pipe(pipe)
        else:
            splices.free_pipes.append(pipe)
    return size > 0


async def _until_ready(
    sock: _socket.socket, watch: Callable[[int, Callable[[], None]], None], forget: Callable[[int], object]
) -> None:
    is_ready = asyncio.Event()
    watch(sock.fileno(), is_ready.set)
    try:
        await is_ready.wait()
    finally:
        forget(sock.fileno())
