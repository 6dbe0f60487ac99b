"""Asks other hosts whether they have a TCP listener that gossip has not reported yet, for a waiting connect().

A client can learn of a port from its server (as in FTP's PORT command) before its own host does. The relay on the
server's host answers from its own table, which has each of that host's listeners before listen() returns.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from appswitch.header import datagram
from appswitch.header.datagram import Datagram
from appswitch.model.identity import vip_behind
from appswitch.model.relay_messages import RelayAnswer, WhoListens
from appswitch.model.service import TCP
from appswitch.model.states import OPEN
from appswitch.relay.peer_relays import PeerRelays, RemotePeer
from appswitch.relay.receiver_queries import QUERY_NUMBER, QUERY_TIMEOUT, relays_for

if TYPE_CHECKING:
    from appswitch.dns.forward import Stats
    from appswitch.table.store import Table

#: The size of such a query. It differs from a query about UDP by a protocol byte after the query's number.
TCP_QUERY_SIZE = QUERY_NUMBER.size + 1
_MAX_PENDING = 1024


@dataclass(slots=True)
class _ListenerQuery:
    """A worker's query in flight. `pending` holds the epochs (ids) of the relays that have not answered yet."""

    answer: Callable[[RelayAnswer], None]
    number: bytes
    deadline: float
    pending: set[bytes]
    all_asked: bool


class ListenerQueries:
    """Forwards the queries of this host's workers to other relays, and collects the answers."""

    def __init__(self, relays: PeerRelays, table: Table, stats: Stats) -> None:
        self._relays, self._table, self._stats = relays, table, stats
        self._last_number = 0
        self._queries: dict[int, _ListenerQuery] = {}

    def ask(self, query: WhoListens, answer: Callable[[RelayAnswer], None]) -> None:
        """Forward a worker's query. `answer` sends the result to the worker; it is not called if that stays unknown."""
        destination, port, number = query
        now = time.monotonic()
        for expired in [key for key, each in self._queries.items() if each.deadline <= now]:
            del self._queries[expired]
        relays, complete = relays_for(self._table, vip_behind(destination))
        if self._relays.endpoint is None or not relays or len(self._queries) >= _MAX_PENDING:
            return
        self._last_number += 1
        self._queries[self._last_number] = _ListenerQuery(answer, number, now + QUERY_TIMEOUT, set(relays), complete)
        for _, endpoint in relays.values():
            peer = RemotePeer(*endpoint, datagram.ASK, 0, bytes(16), 0, destination, port, ())
            self._relays.send(peer, QUERY_NUMBER.pack(self._last_number) + bytes([TCP]))
            self._stats.add("udp_asked")

    def on_answer(self, reply: Datagram) -> None:
        """Handle a host's answer. The result is yes if any host has a listener, and no if all hosts have none."""
        key = QUERY_NUMBER.unpack_from(reply.payload)[0]
        query = self._queries.get(key)
        if query is None or reply.sender not in query.pending:
            return
        query.pending.discard(reply.sender)
        has_listener = reply.payload[-1] == datagram.DATA
        if has_listener or not query.pending:
            del self._queries[key]
            if has_listener or query.all_asked:
                query.answer(RelayAnswer(query.number, has_listener))


def listens(table: Table, destination: bytes, port: int) -> bool:
    """Return whether this host has a listener at this address and port that other programs may connect to."""
    rows, _ = table.lookup(vip_behind(destination), port, TCP)
    return any(not row.remote and not row.own_only and row.state in OPEN and row.accepts(destination) for row in rows)
