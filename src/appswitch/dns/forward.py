"""Forwards programs' DNS queries to the host's resolvers. This file has the sockets, and inquiries.py the decisions.

It runs in the relay's event loop: nothing blocks, there are no threads, and no timer runs while nothing is in flight.
Each attempt uses a new socket with a port that the kernel picks, and a random id (RFC 5452, 9.2). The socket is
connected, so that only that server's datagrams arrive and a refusal is reported immediately.
"""

import _socket
import dataclasses
import secrets
import select
import socket
from collections import deque
from collections.abc import Callable, Hashable
from contextlib import suppress
from functools import partial
from typing import Protocol

from appswitch.dns import message as dns
from appswitch.dns.inquiries import Abandon, Deliver, Effect, Inquiries, Resend, Send
from appswitch.dns.resolv_conf import ResolvConf, ResolvConfWatcher, parse_server
from appswitch.dns.upstream import Cache, key_of
from appswitch.linux.events.event_loop import EventLoop

_MAX_READS = 16  # for one socket in each turn of the loop, so that a flood of wrong answers cannot stall it

OnAnswer = Callable[[bytes], None]
OnResponse = Callable[[bytes | None], bool]
"""Receives a message, or None if the attempt has failed. Returns whether to keep reading."""


class PortClosed(bytes):
    """Means that nothing listens at the server's UDP port. As a response it is empty; as an answer it is SERVFAIL."""


class UpstreamAttempt(Protocol):
    """A query in flight to one server."""

    def resend(self, wire: bytes) -> None: ...
    def close(self) -> None: ...


class Stats(Protocol):
    """Adds to counters of `table.telemetry.counters`: those of DNS, `datagrams_refused`, `spoofed` and `faults`."""

    def add(self, name: str, n: int = 1) -> None: ...


class Forwarder:
    """Gives each query exactly one answer, with the query's id and possibly from the cache.

    `upstreams` (see `parse_server`) overrides the servers of the resolv.conf that `host` returns, whose changes are
    otherwise followed. The caller limits the number of queries (`admission.py`).
    `attempt` replaces `open_socket` for sending a query, and `cache` replaces the default cache.
    """

    def __init__(
        self,
        loop: EventLoop,
        stats: Stats,
        upstreams: list[str] | None = None,
        *,
        host: Callable[[], ResolvConf] | None = None,
        attempt: Callable[[Send, OnResponse], UpstreamAttempt] | None = None,
        cache: Cache | None = None,
    ) -> None:
        self._loop = loop
        self._attempt = attempt or partial(open_socket, loop)
        self._stats, self._clock = stats, loop.now
        self._fixed_servers = None if upstreams is None else tuple(parse_server(text) for text in upstreams)
        self._host = host or ResolvConfWatcher().current
        self._last_host_conf: ResolvConf | None = None
        self._conf = self._host()
        self._inquiries = Inquiries(loop, self._apply, lambda: secrets.randbits(16), cache)
        self._sockets: dict[int, UpstreamAttempt] = {}

    def __len__(self) -> int:
        return len(self._inquiries)

    def for_server(self, address: str) -> Forwarder:
        """Return a new forwarder that asks only this server, with the same options and a cache of its own."""
        return Forwarder(self._loop, self._stats, [address], host=self._host)

    def submit(
        self, query: bytes, owner: Hashable, over_tcp: bool, deliver: OnAnswer, servers: ResolvConf | None = None
    ) -> None:
        """Forward a well-formed query. `deliver` is called once with the answer, possibly before this returns.

        `over_tcp` means that the client accepts an answer of any size. `servers` overrides the servers for this query,
        which is valid only if the forwarder's cache stores nothing.
        """
        waiting = len(self._inquiries)
        effects = self._inquiries.ask(query, owner, deliver, over_tcp, servers or self.resolvers(), self._clock())
        self._stats.add("dns_forwarded", len(self._inquiries) - waiting)
        self._apply(effects)

    def unchanged_until(self, query: bytes, now: float) -> float:
        """Return the time until which the cache gives this query the same records as now, or 0 if it has none."""
        return self._inquiries.cache.unchanged_until(key_of(dns.parse_query(query), query), now)

    def forget(self, owner: Hashable) -> None:
        self._apply(self._inquiries.forget(owner))

    def close(self) -> None:
        """Drop all queries in flight without answering them."""
        self._apply(self._inquiries.close())

    def resolvers(self) -> ResolvConf:
        """Return the current servers and options. If they have changed, clear the cache of the old servers' answers."""
        host = self._host()
        if host is not self._last_host_conf:
            self._last_host_conf = host
            self._conf = host if self._fixed_servers is None else dataclasses.replace(host, servers=self._fixed_servers)
            self._inquiries.cache.clear()
        return self._conf

    def _apply(self, effects: list[Effect]) -> None:
        queue = deque(effects)
        while queue:
            match queue.popleft():
                case Send() as send:
                    queue.extend(self._send(send))
                case Resend(attempt, wire):
                    if (sock := self._sockets.get(attempt)) is not None:
                        sock.resend(wire)
                case Abandon(attempt):
                    if (sock := self._sockets.pop(attempt, None)) is not None:
                        sock.close()
                case Deliver(deliver, message, counter):
                    if counter is not None:
                        self._stats.add(counter)
                    deliver(message)

    def _send(self, send: Send) -> list[Effect]:
        def on_response(message: bytes | None) -> bool:
            now = self._clock()
            if message is None:
                self._apply(self._inquiries.failed(send.attempt, now))
            elif isinstance(message, PortClosed):
                self._apply([_mark_closed(effect) for effect in self._inquiries.failed(send.attempt, now)])
            else:
                self._apply(self._inquiries.on_response(send.attempt, message, now))
            return send.attempt in self._sockets

        try:
            self._sockets[send.attempt] = self._attempt(send, on_response)
        except OSError:  # no server there, out of descriptors, or an address family that this host lacks
            return self._inquiries.failed(send.attempt, self._clock())
        return []


def reject(stats: Stats, query: bytes, deliver: OnAnswer) -> None:
    """Fail a query for which no server was asked, because too many are waiting."""
    stats.add("dns_failed")
    stats.add("dns_dropped")
    deliver(dns.error(query, dns.SERVFAIL))


def _mark_closed(effect: Effect) -> Effect:
    """Mark an answer as `PortClosed`, unless another server has given it."""
    if isinstance(effect, Deliver) and effect.counter == "dns_failed":
        return dataclasses.replace(effect, message=PortClosed(effect.message))
    return effect


def open_socket(loop: EventLoop, send: Send, on_response: OnResponse) -> UpstreamAttempt:
    """Send a query from a new socket. Raises OSError if it cannot be sent."""
    return (_TcpSocket if send.over_tcp else _UdpSocket)(loop, send, on_response)


class _Socket:
    kind: int

    def __init__(self, loop: EventLoop, send: Send, on_response: OnResponse) -> None:
        """Raises OSError if the query cannot be sent."""
        self._loop, self._on_response = loop, on_response
        family, address = send.server
        self.sock = _socket.socket(family, self.kind)
        try:
            self.start(address, send.wire)
        except OSError:
            self.sock.close()
            raise

    def start(self, address: tuple[object, ...], wire: bytes) -> None:
        """Start sending the query, and register the socket with the loop."""
        raise NotImplementedError

    def resend(self, wire: bytes) -> None:
        with suppress(OSError):  # the first copy may still be answered
            self.sock.send(wire)

    def close(self) -> None:
        self._loop.forget(self.sock.fileno())
        self.sock.close()


class _UdpSocket(_Socket):
    kind = socket.SOCK_DGRAM | socket.SOCK_NONBLOCK

    def start(self, address: tuple[object, ...], wire: bytes) -> None:
        self.sock.connect(address)
        self.sock.send(wire)
        self._loop.watch(self.sock.fileno(), select.EPOLLIN, self._on_ready)

    def _on_ready(self, _events: int) -> None:
        for _ in range(_MAX_READS):
            try:
                message = self.sock.recv(dns.MAX_SIZE)
            except BlockingIOError:
                return
            except OSError as error:  # ECONNREFUSED, EHOSTUNREACH, ...: no server is there
                self._on_response(PortClosed() if isinstance(error, ConnectionRefusedError) else None)
                return
            if not self._on_response(message):
                return


class _TcpSocket(_Socket):
    kind = socket.SOCK_STREAM | socket.SOCK_NONBLOCK

    def start(self, address: tuple[object, ...], wire: bytes) -> None:
        self._unsent, self._received = len(wire).to_bytes(2, "big") + wire, b""
        with suppress(BlockingIOError):
            self.sock.connect(address)
        self._loop.watch(self.sock.fileno(), select.EPOLLOUT, self._on_ready)

    def _on_ready(self, _events: int) -> None:
        try:
            if self._unsent:
                self._unsent = self._unsent[self.sock.send(self._unsent) :]
                if not self._unsent:
                    self._loop.change(self.sock.fileno(), select.EPOLLIN)
                return
            chunk = self.sock.recv(dns.MAX_SIZE + 2)
        except BlockingIOError:
            return
        except OSError:
            self._on_response(None)
            return
        self._received += chunk
        length = int.from_bytes(self._received[:2], "big")
        if len(self._received) >= 2 + length and length:
            self._on_response(self._received[2 : 2 + length])
        elif not chunk or (len(self._received) >= 2 and not length):
            self._on_response(None)
