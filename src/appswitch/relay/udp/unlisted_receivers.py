"""Asks other hosts for a receiver that the service table lacks, and begins or refuses the conversation afterwards.

`other_hosts/receiver_queries.py` holds the datagrams meanwhile.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass, replace

from appswitch.dns.forward import Stats
from appswitch.model.service import program_of
from appswitch.peer.header.datagram import DATA, DENIED
from appswitch.relay.other_hosts.host_queries import HostAnswer, RelayQueries
from appswitch.relay.other_hosts.peer_relays import RemotePeer
from appswitch.relay.other_hosts.received_leases import ReceivedLeases
from appswitch.relay.other_hosts.receiver_queries import ReceiverQueries, ReceiverQuery
from appswitch.relay.other_hosts.remote_conversations import RemoteConversations, header_addresses
from appswitch.relay.packets.packets import Packet, Reason
from appswitch.relay.program import RelayProgram
from appswitch.relay.recovery.resumption import SavedFlows
from appswitch.relay.udp.affinity import Affinity
from appswitch.relay.udp.attached import AttachedPrograms
from appswitch.relay.udp.conntrack import FlowTable, Hop
from appswitch.relay.udp.outside import Outside
from appswitch.relay.udp.receivers import Destination, Receivers
from appswitch.relay.udp.recording import ConversationRecorder
from appswitch.relay.udp.stale_routes import StaleRoutes
from appswitch.table.store import Table


@dataclass(eq=False)
class UnlistedReceivers:
    _table: Table
    _host_queries: RelayQueries
    _leases: ReceivedLeases
    _programs: AttachedPrograms
    _receivers: Receivers
    _flows: FlowTable
    _remote: RemoteConversations
    _outside: Outside
    _affinity: Affinity
    _stale_routes: StaleRoutes
    _saved: SavedFlows
    _recorder: ConversationRecorder
    _stats: Stats
    #: `Datagrams.send` and `Datagrams.forward`, for the packets that have waited.
    _send: Callable[[RelayProgram, Packet, Hop, float], None]
    _forward: Callable[[RelayProgram, Packet], object]

    def __post_init__(self) -> None:
        self.queries = ReceiverQueries(
            self._host_queries, self._leases, self._table, self._stats, self._on_query_result
        )
        self.queue_if_pending = self.queries.queue_if_pending

    def ask(
        self,
        program: RelayProgram,
        packet: Packet,
        to: Destination,
        only_epoch: bytes = b"",
        only_hosts: dict[str, int] | None = None,
    ) -> bool:
        """Ask other hosts for a receiver, and hold the packet meanwhile. Return False if there is no host to ask."""
        if not self._host_queries.can_ask or not self._receivers.may_ask(program, to):
            return False
        # An answer opens the conversation without a routing decision. With `only_epoch`, the peer has begun it.
        if not (only_epoch or self._receivers.is_open_to_list(program, to.vip, packet.port)):
            return False
        if not only_epoch and self._receivers.stays_on_host(program, to.vip):
            return False
        addresses = header_addresses(program, packet.four_tuple, to.source, to.visible)
        return self.queries.begin(program, packet, to.vip, addresses, only_epoch, only_hosts)

    def _on_query_result(self, query: ReceiverQuery, result: HostAnswer) -> None:
        if self._programs.by_id.get(query.program.id) is not query.program:
            return
        if result.peer is None:
            self._on_no_receiver(query, Reason.POLICY if result.verdict == DENIED else Reason.PORT)
        else:
            peer = replace(result.peer, kind=DATA, instance=result.instance, version=self._table.version())
            self._on_receiver(query, peer)

    def _on_receiver(self, query: ReceiverQuery, peer: RemotePeer) -> None:
        """Open the conversation to the receiver that another host has reported, and send the queued packets."""
        program = query.program
        key = query.key
        first = query.packets[0]
        now = time.monotonic()
        hop = self._flows.find(program.id, key, now)
        # The peer may have opened this same conversation meanwhile, as a client does after this relay restarts.
        if hop is None or not isinstance(hop.to, RemotePeer) or hop.to.epoch != peer.epoch:
            self._recorder.found_remotely(program, first, peer.host, peer.instance)
            hop = self._remote.open_flow(program, first.four_tuple, peer, now)
            self._affinity.pin(hop.flow, program, key, peer.host, peer.instance)
            self._stale_routes.watch_second_choice(program, first.four_tuple, hop, peer.host, program_of(peer.instance))
            self._saved.save_begun(program, key, hop)
        for packet in query.packets:
            self._send(program, packet, hop, now)

    def _on_no_receiver(self, query: ReceiverQuery, reason: Reason) -> None:
        """Refuse the packets for which no host has a receiver that policy allows, and route the others again."""
        program = query.program
        covered = 0 if query.is_partial and reason is Reason.PORT else query.covered
        if covered:
            self._recorder.refused_remotely(program, query.packets[0], reason)
            self._stats.add("denied" if reason is Reason.POLICY else "refused")
        if reason is Reason.POLICY:
            self._outside.cache_denial(program, query.key, time.monotonic())
        for packet in query.packets[:covered]:
            program.refuse(packet, reason)
        for packet in query.packets[covered:]:
            packet.was_refused = True
            self._forward(program, packet)
        self.queries.cover_queued(program, query.key)
