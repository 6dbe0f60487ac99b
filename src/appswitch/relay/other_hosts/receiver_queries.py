"""Holds a program's datagrams while other hosts are asked for a receiver at a port that is not in the service table.

A client can learn of a port before this host does, because the server told it (iperf 3, TFTP, RTSP), and ephemeral UDP
ports are never in the table. The query goes to the hosts that have programs with the virtual IP (`host_queries.py`).
For a port that can have no row, it waits longer for a busy host, whose silence would otherwise lose the datagrams.
"""

from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache, partial

from appswitch.dns.forward import Stats
from appswitch.model.address import ANY
from appswitch.model.cluster.refusal_lease import ServicePort
from appswitch.model.service import UDP
from appswitch.peer.header import datagram
from appswitch.relay.other_hosts.host_queries import HostAnswer, RelayQueries, relays_for
from appswitch.relay.other_hosts.peer_relays import RemotePeer
from appswitch.relay.other_hosts.received_leases import ReceivedLeases
from appswitch.relay.packets.packets import Packet
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.bound_ports import MAX_ROWS
from appswitch.relay.udp.source_ports import EPHEMERAL_PORTS
from appswitch.table.store import Table

#: The limits on one program's waiting packets, and on their bytes. Further ones are dropped.
_MAX_QUEUED = 8192
_MAX_QUEUED_BYTES = 4 << 20
#: How many of a program's queries are on their way at once. Thousands would time out in the other host's queue.
_WINDOW = 64


@dataclass(slots=True)
class ReceiverQuery:
    """A pending query, and the program's packets with this `key` (addresses and ports) that wait for its answer."""

    program: RelayProgram
    key: bytes
    vip: bytes
    #: Whether only some of the virtual IP's programs were asked about.
    is_partial: bool
    packets: list[Packet] = field(default_factory=list)
    #: How many of the packets were sent before the query. A "no" says nothing about the later ones.
    covered: int = 1


@dataclass(slots=True)
class _Backlog:
    """One program's pending queries by key, and the number and size of their packets."""

    queries: dict[bytes, ReceiverQuery] = field(default_factory=dict)
    unsent: deque[tuple[ReceiverQuery, list[RemotePeer]]] = field(default_factory=deque)
    count: int = 0
    size: int = 0

    def add(self, query: ReceiverQuery, packet: Packet) -> bool:
        """Queue a packet, and return whether there was room for it."""
        if self.count >= _MAX_QUEUED or self.size + len(packet.raw) > _MAX_QUEUED_BYTES:
            return False
        self.queries[query.key] = query
        query.packets.append(packet)
        self.count += 1
        self.size += len(packet.raw)
        return True

    def remove(self, query: ReceiverQuery) -> None:
        del self.queries[query.key]
        self.count -= len(query.packets)
        self.size -= sum(len(packet.raw) for packet in query.packets)


@dataclass(eq=False)
class ReceiverQueries:
    """Sends the queries about UDP. `_on_result` gets each with its result, even if its program has exited since."""

    _hosts: RelayQueries
    _leases: ReceivedLeases
    _table: Table
    _stats: Stats
    _on_result: Callable[[ReceiverQuery, HostAnswer], None]
    _backlogs: dict[RelayProgram, _Backlog] = field(default_factory=dict)

    def has_backlog(self, program: RelayProgram) -> bool:
        return program in self._backlogs

    def is_pending(self, program: RelayProgram, key: bytes) -> bool:
        return program in self._backlogs and key in self._backlogs[program].queries

    def queue_if_pending(self, program: RelayProgram, key: bytes, packet: Packet) -> bool:
        """Return whether a query is pending for this key. If so, queue the packet, or drop it if the queue is full."""
        backlog = self._backlogs.get(program)
        if backlog is None or key not in backlog.queries:
            return False
        if not backlog.add(backlog.queries[key], packet):
            self._stats.add("udp_dropped")
        return True

    def cover_queued(self, program: RelayProgram, key: bytes) -> None:
        """Note that all packets that now wait with this key were sent before their query."""
        if self.is_pending(program, key):
            query = self._backlogs[program].queries[key]
            query.covered = len(query.packets)

    def begin(
        self,
        program: RelayProgram,
        packet: Packet,
        vip: bytes,
        addresses: tuple[bytes, bytes],
        only_epoch: bytes = b"",
        only_hosts: Mapping[str, int] | None = None,
    ) -> bool:
        """Ask the hosts with `vip`, or just the relay `only_epoch`. Return False if there are none.

        `addresses` are the source and the destination for the header. `only_hosts` limits the query to some hosts, and
        there to the program of an instance number, unless that is 0.
        """
        identity = program.identity
        assert identity is not None
        if not self._hosts.can_ask:
            return False
        relays, _ = relays_for(self._table, vip)
        relays = {
            host: relay
            for host, relay in relays.items()
            if only_epoch in (b"", relay.incarnation) and (only_hosts is None or host in only_hosts)
        }
        if not relays:
            return False
        sent = packet.four_tuple
        is_partial = bool(only_epoch or only_hosts)
        # A socket gets an ephemeral port when it first sends. That call is not trapped, so it cannot withdraw a lease.
        if not is_partial and sent.port not in EPHEMERAL_PORTS:
            relays = self._leases.to_ask(ServicePort(vip, sent.port, UDP), ANY, relays)
        source, destination = addresses
        endpoints = source, sent.source_port, destination, sent.port
        party = self._table.policy.access().party(identity)
        peers = [
            RemotePeer(*relay, datagram.ASK, 0, *endpoints, identity.tags, host=host, party=party)
            for host, relay in relays.items()
        ]
        if only_hosts:
            for peer in peers:
                peer.instance = only_hosts[peer.host]
        query = ReceiverQuery(program, sent.key(), vip, is_partial)
        backlog = self._backlogs.setdefault(program, _Backlog())
        if backlog.add(query, packet):
            backlog.unsent.append((query, peers))
            self._send_next(backlog)
        else:
            self._stats.add("udp_dropped")
        return True

    def _send_next(self, backlog: _Backlog) -> None:
        if backlog.unsent and len(backlog.queries) - len(backlog.unsent) < _WINDOW:
            query, peers = backlog.unsent.popleft()
            self._hosts.ask(peers, partial(self._finish, query), needs_answer=partial(self._needs_answer, query))

    def _needs_answer(self, query: ReceiverQuery) -> bool:
        """Return whether the packets would be refused although the table says nothing about their port."""
        if query.is_partial:  # they are routed again instead
            return False
        return query.packets[0].port in EPHEMERAL_PORTS or _may_lack_rows(self._table, query.vip, self._table.version())

    def _finish(self, query: ReceiverQuery, result: HostAnswer) -> None:
        backlog = self._backlogs[query.program]
        backlog.remove(query)
        self._send_next(backlog)
        if not backlog.queries:
            del self._backlogs[query.program]
        self._on_result(query, result)


@lru_cache(maxsize=16)
def _may_lack_rows(table: Table, vip: bytes, version: int) -> bool:
    """Return whether a program with this virtual IP on another host may have more UDP ports than get rows."""
    return sum(row.remote and row.proto == UDP for row in table.under(vip)) >= MAX_ROWS
