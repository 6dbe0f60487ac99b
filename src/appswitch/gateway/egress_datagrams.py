"""Datagrams and DNS questions of programs to the outside. Each conversation has a connected socket of this host's."""

from __future__ import annotations

import select
import socket
import time
from collections import OrderedDict
from dataclasses import dataclass

from appswitch.dns import message
from appswitch.dns.forward import Forwarder
from appswitch.gateway.context import Context, outward_socket
from appswitch.gateway.destinations import Destinations
from appswitch.header.datagram import ANSWER, DENIED, NOBODY, Datagram
from appswitch.model.address import unpack
from appswitch.model.gateway import RESOLVER
from appswitch.model.service import UDP
from appswitch.relay.host_socket import OtherHost, PeerRelays

#: Seconds of silence that end a conversation (RFC 4787, 4.3); and conversations at most: each takes a port.
SILENCE, MOST = 300.0, 16_384
_AT_ONCE = 64

_Key = tuple[bytes, bytes, int, bytes, int]


@dataclass(slots=True)
class _Conversation:
    key: _Key
    sock: socket.socket
    back: OtherHost
    used: float = 0.0


class EgressDatagrams:
    """`upstreams`: as for `Forwarder`."""

    def __init__(
        self, context: Context, relays: PeerRelays, destinations: Destinations, upstreams: list[str] | None
    ) -> None:
        self._context, self._relays, self._destinations = context, relays, destinations
        self._forwarder = Forwarder(context.loop, context.counters, upstreams, limit=context.egress.limits.queries)
        #: The longest silent first.
        self._open: OrderedDict[_Key, _Conversation] = OrderedDict()
        self._silence_timer = 0

    def arrived(self, found: Datagram, address: tuple[str, int]) -> None:
        ends = found.destination, found.port, found.source, found.source_port
        key, back = (found.sender, *ends), OtherHost(address, found.sender, ANSWER, 0, *ends, ())
        if found.destination == RESOLVER:
            self._resolve(found, back)
            return
        talk = self._open.get(key)
        if talk is None:
            if found.party is None or self._destinations.denial(found.party, found.destination, found.port, UDP):
                self._relays.send(back, b"", kind=DENIED)
                return
            talk = self._begin(key, back, found.party.uid)
        if talk is not None:
            talk.back = back
            self._used(talk, found.payload)
            try:
                talk.sock.send(found.payload)
            except OSError as error:
                self._failed(talk, error)

    def _begin(self, key: _Key, back: OtherHost, uid: int | None) -> _Conversation | None:
        if len(self._open) >= min(MOST, self._context.egress.limits.connections):
            self._close(next(iter(self._open)))
        host = unpack(back.source)
        try:
            with outward_socket(host, socket.SOCK_DGRAM, uid) as sock:
                sock.connect((host, back.source_port))
                talk = self._open[key] = _Conversation(key, sock.dup(), back)
        except OSError:
            self._relays.send(back, b"", kind=NOBODY)
            return None
        self._context.loop.watch(talk.sock.fileno(), select.EPOLLIN, lambda _: self._ready(talk))
        self._context.counters.add("gateway_out")
        self._silence_timer = self._silence_timer or self._context.loop.call_later(SILENCE, self._close_silent)
        return talk

    def _ready(self, talk: _Conversation) -> None:
        for _ in range(_AT_ONCE):
            try:
                payload = talk.sock.recv(1 << 16)
            except OSError as error:
                self._failed(talk, error)
                return
            self._used(talk, payload)
            self._relays.send(talk.back, payload)

    def _used(self, talk: _Conversation, payload: bytes) -> None:
        talk.used = time.monotonic()
        self._open.move_to_end(talk.key)
        self._context.counters.add("gateway_bytes", len(payload))

    def _failed(self, talk: _Conversation, error: OSError) -> None:
        if isinstance(error, ConnectionRefusedError):
            self._relays.send(talk.back, b"", kind=NOBODY)

    def _close(self, key: _Key) -> None:
        if (talk := self._open.pop(key, None)) is not None:
            self._context.loop.forget(talk.sock.fileno())
            talk.sock.close()

    def _close_silent(self) -> None:
        self._silence_timer = 0
        while self._open:
            talk = next(iter(self._open.values()))
            if (left := talk.used + SILENCE - time.monotonic()) > 0:
                self._silence_timer = self._context.loop.call_later(left, self._close_silent)
                return
            self._close(talk.key)

    def _resolve(self, found: Datagram, back: OtherHost) -> None:
        try:
            message.parse_query(found.payload)
        except message.Malformed:
            return
        self._forwarder.submit(found.payload, found.sender, True, lambda answer: self._relays.send(back, answer))
