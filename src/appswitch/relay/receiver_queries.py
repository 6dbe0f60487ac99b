"""Asks other hosts whether they have a receiver for a UDP port that is not in the service table.

A client can learn of a port before this host does, because the server sent it over TCP (iperf 3, TFTP, RTSP), and
ephemeral ports are never in the table. The query goes to the hosts that have programs with the virtual IP. The
program's datagrams are queued until one host reports a receiver, or all report that they have none.
"""

from __future__ import annotations

import struct
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING

from appswitch.header import datagram
from appswitch.header.datagram import Datagram
from appswitch.linux.timers import Timers
from appswitch.model.service import PeerEndpoint
from appswitch.relay.packets import Packet, Reason
from appswitch.relay.peer_relays import PeerRelays, RemotePeer
from appswitch.relay.program import RelayProgram

if TYPE_CHECKING:
    from appswitch.dns.forward import Stats
    from appswitch.table.store import Table

#: The payload of a query between relays: its number. The answer appends one byte, the verdict.
QUERY_NUMBER = struct.Struct("!Q")
#: Seconds to wait for the answers, far more than a network needs.
QUERY_TIMEOUT = 1.0
#: Limits: the hosts asked per query, one program's pending queries, and the packets and bytes queued per query.
_MAX_HOSTS, _MAX_PENDING, _MAX_QUEUED, _MAX_QUEUED_BYTES = 16, 16, 64, 1 << 18


@dataclass(slots=True)
class ReceiverQuery:
    """A pending query, and the program's packets with this `key` (addresses and ports) that wait for its answer.

    The server is to see `source` and `destination`. `pending` has the hosts yet to answer, by their relays' epochs.
    """

    program: RelayProgram
    key: bytes
    source: bytes
    destination: bytes
    number: int
    pending: dict[bytes, tuple[str, PeerEndpoint]]
    packets: list[Packet] = field(default_factory=list)
    size: int = 0
    denied: bool = False
    timer: int = 0


def relays_for(table: Table, vip: bytes) -> tuple[dict[bytes, tuple[str, PeerEndpoint]], bool]:
    """Return the other hosts with this virtual IP by epoch (a relay's random id), and whether that is all of them."""
    others = dict.fromkeys(claim.host for claim in table.claims(vip) if claim.host)
    relays = ((host, table.relay(host)) for host in others)
    by_epoch = {
        endpoint.incarnation: (host, endpoint) for host, endpoint in islice(relays, _MAX_HOSTS) if endpoint is not None
    }
    return by_epoch, len(by_epoch) == len(others)


class ReceiverQueries:
    """Sends the queries. `on_found` gets a query with the receiver's host, relay and instance; else `on_refused`."""

    def __init__(
        self,
        timers: Timers,
        relays: PeerRelays,
        table: Table,
        stats: Stats,
        on_found: Callable[[ReceiverQuery, str, PeerEndpoint, int, float], None],
        on_refused: Callable[[ReceiverQuery, Reason, float], None],
    ) -> None:
        self._relays, self._table, self._stats, self._on_found, self._on_refused = (
            relays,
            table,
            stats,
            on_found,
            on_refused,
        )
        self._timers, self._last_number = timers, 0
        self._queries: dict[int, ReceiverQuery] = {}
        self._by_program: defaultdict[int, dict[bytes, ReceiverQuery]] = defaultdict(dict)

    def queue_if_pending(self, program: RelayProgram, key: bytes, packet: Packet) -> bool:
        """Return whether a query is pending for this key. If so, queue the packet, or drop it if the queue is full."""
        query = self._by_program[program.id].get(key) if program.id in self._by_program else None
        if query is None:
            return False
        if len(query.packets) < _MAX_QUEUED and query.size + len(packet.raw) <= _MAX_QUEUED_BYTES:
            query.packets.append(packet)
            query.size += len(packet.raw)
        return True

    def begin(
        self,
        program: RelayProgram,
        packet: Packet,
        key: bytes,
        vip: bytes,
        source: bytes,
        destination: bytes,
        ports: tuple[int, int],
        now: float,
        only_epoch: bytes = b"",
    ) -> bool:
        """Ask the hosts with `vip`, or just `only_epoch`. Return False if there are none, or too many queries."""
        identity = program.identity
        assert identity is not None
        if self._relays.endpoint is None or len(self._by_program.get(program.id, ())) >= _MAX_PENDING:
            return False
        pending, _ = relays_for(self._table, vip)
        if only_epoch:
            pending = {epoch: endpoint for epoch, endpoint in pending.items() if epoch == only_epoch}
        if not pending:
            return False
        self._last_number += 1
        query = ReceiverQuery(program, key, source, destination, self._last_number, pending)
        query.timer = self._timers.call_at(now + QUERY_TIMEOUT, partial(self._on_timeout, query))
        self._queries[query.number] = self._by_program[program.id][key] = query
        self.queue_if_pending(program, key, packet)
        for host, endpoint in pending.values():
            peer = RemotePeer(*endpoint, datagram.ASK, 0, source, ports[0], destination, ports[1], identity.tags)
            peer.party = self._table.policy.access().party_for(host, identity)
            self._relays.send(peer, QUERY_NUMBER.pack(query.number))
            self._stats.add("udp_asked")
        return True

    def on_answer(self, reply: Datagram, now: float) -> None:
        if len(reply.payload) != QUERY_NUMBER.size + 1:
            return
        query = self._queries.get(*QUERY_NUMBER.unpack_from(reply.payload))
        if query is None or reply.sender not in query.pending:
            return
        host, endpoint = query.pending.pop(reply.sender)
        verdict = reply.payload[-1]
        if verdict == datagram.DATA:
            self._remove(query)
            self._on_found(query, host, endpoint, reply.instance, now)
            return
        query.denied = query.denied or verdict == datagram.DENIED
        if not query.pending:
            self._remove(query)
            self._on_refused(query, Reason.POLICY if query.denied else Reason.PORT, now)

    def cancel_all(self, program: RelayProgram) -> None:
        """Cancel the queries of a program that has ended, and drop their packets."""
        for query in list(self._by_program.get(program.id, {}).values()):
            self._remove(query)

    def _on_timeout(self, query: ReceiverQuery) -> None:
        """Drop the datagrams of an unanswered question, as a network that is down would."""
        self._remove(query)
        self._stats.add("udp_unanswered")

    def _remove(self, query: ReceiverQuery) -> None:
        self._timers.cancel(query.timer)
        del self._queries[query.number]
        queries = self._by_program[query.program.id]
        del queries[query.key]
        if not queries:
            del self._by_program[query.program.id]
