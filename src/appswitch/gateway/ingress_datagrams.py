"""Datagrams from outside: the gateway talks with the relay of an instance's host as another relay would."""

from __future__ import annotations

import select
import socket
import struct
import time
from collections import OrderedDict
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any

from appswitch.gateway.context import Context
from appswitch.gateway.target import Target
from appswitch.header.datagram import ANSWER, DATA, NOBODY, Datagram
from appswitch.model.address import pack, unpack
from appswitch.model.exposure import seen_as
from appswitch.model.flow import to_instance
from appswitch.model.identity import behind
from appswitch.model.policy.party import outsider
from appswitch.model.routing.affinity import must_leave
from appswitch.model.routing.egress import is_local
from appswitch.model.service import Service
from appswitch.model.states import OPEN
from appswitch.relay.conntrack import free_port
from appswitch.relay.host_socket import OtherHost, PeerRelays
from appswitch.relay.pins import Pins, digest
from appswitch.table.codec import host_id

_AT_ONCE = 64
#: Seconds for which a refusal is remembered; bytes of a first datagram that is kept for the next instance.
_REFUSED, _KEPT = 1.0, 1500
#: A program's answer to this port would be taken for a DNS question.
_DNS_PORT = 53
#: The value of a conversation's pin: its instance (`_name`), and the client's port as the server sees it.
_PIN = struct.Struct("!16sH")

_Client = tuple[socket.socket, Any]
"""The gateway's socket, and the client's address there."""
_Ends = tuple[bytes, bytes, int, bytes, int]
"""The relay's life, the server's address and port, the client's: as an answer has them."""


@dataclass(slots=True)
class _Conversation:
    """`rows`: its instance, then the others to try; none when it is refused. `first`: kept until an answer comes.

    `known`: the instances as of which it holds. `pin`: its key in `Pins`. `shown`: the port that the server sees.
    """

    client: _Client
    rows: list[Service]
    known: list[Service]
    began: float
    first: bytes | None
    pin: bytes
    shown: int
    away: OtherHost | None = None


class IngressDatagrams:
    """When there are too many conversations, the longest silent one is forgotten."""

    def __init__(self, context: Context, relays: PeerRelays) -> None:
        self._context, self._relays = context, relays
        self._by_client: OrderedDict[_Client, _Conversation] = OrderedDict()
        self._by_ends: dict[_Ends, _Conversation] = {}
        self._random = Random()
        # Room for the conversations of the previous gateway process beside this one's.
        self._pins = Pins("state/gateway-pins", 2 * context.settings.connections)

    def serve(self, sock: socket.socket, target: Target) -> None:
        self._context.loop.watch(sock.fileno(), select.EPOLLIN, partial(self._ready, sock, target))

    def _ready(self, sock: socket.socket, target: Target, _events: int) -> None:
        for _ in range(_AT_ONCE):
            try:
                payload, address = sock.recvfrom(1 << 16)
            except OSError:
                return
            talk = self._by_client.get((sock, address))
            if talk is not None and not self._holds(talk, target):
                self._forget(talk)
                talk = None
            talk = talk or self._begin((sock, address), target, payload)
            self._by_client.move_to_end(talk.client)
            self._send(talk, payload)

    def _holds(self, talk: _Conversation, target: Target) -> bool:
        """Whether the conversation stays with its instance, which it follows to a restarted relay."""
        if talk.away is None:
            return time.monotonic() - talk.began < _REFUSED
        known = target.instances(talk.away.source)
        if known is talk.known:
            return True
        current = {_name(row): row for row in known}
        row = current.get(_name(talk.rows[0]))
        if row is None or not self._may_stay(talk.away.source, row, known):
            return False
        others = (current.get(_name(other)) for other in talk.rows[1:])
        talk.known, talk.rows = known, [row, *(other for other in others if other and other.state in OPEN)]
        if (row.real, row.epoch) != (talk.away.address, talk.away.life):
            self._lead(talk)
        return True

    def _may_stay(self, client: bytes, row: Service, known: list[Service]) -> bool:
        access, reaches = self._context.table.policy.access(), self._context.hosts.reaches
        allowed = (
            other
            for other in known
            if reaches(other) and access.verdict(outsider(client), access.party(other), other.port, other.proto).allowed
        )
        return reaches(row) and not must_leave(row, allowed)

    def _resume(self, client: bytes, target: Target, instance: bytes) -> list[Service]:
        """The instance that the previous gateway process chose, if the client may still have it."""
        known = target.instances(client)
        rows = [row for row in known if _name(row) == instance and self._may_stay(client, row, known)]
        return rows and list(self._context.flows.admit_outsider(client, rows, self._context.before_rules))

    def _begin(self, client: _Client, target: Target, payload: bytes) -> _Conversation:
        context, address = self._context, pack(client[1][0])
        if len(self._by_client) >= context.settings.connections:
            self._forget(next(iter(self._by_client.values())))
        rows: list[Service] = []
        pin, shown = digest(repr((client[0].getsockname()[:2], client[1][:2])).encode()), client[1][1]
        # Anybody can write any source into a datagram, and the server would take it for a program's.
        if is_local(address) or context.table.names_of(behind(address)) is not None:
            context.counters.add("spoofed")
        else:
            if (pinned := self._pins.get(pin)) is not None:
                instance, shown = _PIN.unpack(pinned)
                rows = self._resume(address, target, instance)
            rows = rows or [row for row in target.order(address) if context.hosts.reaches(row)]
        first = payload if len(rows) > 1 and len(payload) <= _KEPT else None
        talk = _Conversation(client, rows, [], time.monotonic(), first, pin, shown)
        self._by_client[client] = talk
        self._lead(talk)
        context.counters.add("gateway_in", bool(rows))
        return talk

    def _lead(self, talk: _Conversation) -> None:
        """To the first of its rows."""
        if talk.away is not None:
            del self._by_ends[_ends(talk.away)]
            self._pins.remove(talk.pin)
        talk.away = None
        if not talk.rows:
            return
        row, client = talk.rows[0], pack(talk.client[1][0])
        server = seen_as(row, client)
        self._context.flows.add(to_instance(unpack(client), row, "ingress"))

        def is_taken(shown: int) -> bool:
            other = self._by_ends.get((row.epoch, server, row.port, client, shown))
            if other is not None and other.client[0].fileno() < 0:  # of a port that was closed
                self._forget(other)
                return False
            return shown == _DNS_PORT or other is not None

        shown = talk.shown = free_port(talk.shown, is_taken, self._random)
        if not is_taken(shown):
            talk.away = OtherHost(row.real, row.epoch, DATA, row.instance, client, shown, server, row.port, row.tags)
            talk.away.party = None if self._context.table.policy.access().groups_only(row.host) else outsider(client)
            self._by_ends[_ends(talk.away)] = talk
            self._pins.hold(talk.pin, _PIN.pack(_name(row), shown))

    def _send(self, talk: _Conversation, payload: bytes) -> None:
        if talk.away is not None:
            self._context.counters.add("gateway_bytes", len(payload))
            self._relays.send(talk.away, payload)

    def _forget(self, talk: _Conversation) -> None:
        del self._by_client[talk.client]
        talk.rows = []
        self._lead(talk)

    def cut(self) -> None:
        """Forget the conversations that are no longer allowed."""
        for talk in list(self._by_ends.values()):
            if not self._context.still_allows(pack(talk.client[1][0]), talk.rows[0]):
                self._forget(talk)

    def answered(self, found: Datagram) -> None:
        talk = self._by_ends.get((found.sender, found.source, found.source_port, found.destination, found.port))
        if talk is None:
            return
        if found.kind == ANSWER:
            talk.first = None
            self._by_client.move_to_end(talk.client)
            self._context.counters.add("gateway_bytes", len(found.payload))
            with suppress(OSError):  # no room, or the port is closed: lost
                talk.client[0].sendto(found.payload, talk.client[1])
        elif found.kind == NOBODY:
            self._context.counters.add("passed_over")
            talk.rows, talk.known = talk.rows[1:], []
            self._lead(talk)
            if talk.first is not None:
                self._send(talk, talk.first)


def _name(row: Service) -> bytes:
    """What identifies an instance across restarts of its host's switch."""
    return host_id(row.host) + row.instance.to_bytes(8)


def _ends(away: OtherHost) -> _Ends:
    return away.life, away.destination, away.port, away.source, away.source_port
