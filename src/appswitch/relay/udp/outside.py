"""Carries out the routing decisions that reach no instance: a conversation leaves for the outside, or is rejected."""

import errno
from collections.abc import Callable
from dataclasses import dataclass

from appswitch.dns.forward import Stats
from appswitch.model.policy.party import outsider
from appswitch.model.routing.results import ByGateway, Deny, GoOutside, Refuse
from appswitch.peer.header.datagram import DATA
from appswitch.relay.egress.gateways import DatagramGateways
from appswitch.relay.other_hosts.peer_relays import RemotePeer
from appswitch.relay.other_hosts.remote_conversations import DENIAL_TTL, RemoteConversations
from appswitch.relay.packets import packets
from appswitch.relay.packets.packets import FourTuple, Packet, Reason
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.conntrack import FlowParties, FlowTable, Hop
from appswitch.relay.udp.recording import ConversationRecorder
from appswitch.relay.udp.route_cache import CachedRoute, OutsideRoute


@dataclass(eq=False)
class Outside:
    _flows: FlowTable
    _gateways: DatagramGateways
    _remote: RemoteConversations
    _recorder: ConversationRecorder
    _stats: Stats
    #: Begins a conversation from a socket of this host, as `EgressConversations.begin` does.
    _begin_direct: Callable[[RelayProgram, Packet, float, bytes], Hop | None]

    def leave_or_refuse(
        self,
        program: RelayProgram,
        packet: Packet,
        decision: GoOutside | Deny | Refuse,
        now: float,
        to: bytes = b"",
        route: CachedRoute | None = None,
    ) -> Hop | None:
        """Carry out a decision that reaches no instance: go outside (`to` another address), deny, or refuse."""
        if not isinstance(decision, GoOutside):
            self._recorder.rejected(program, packet, decision)
            if isinstance(decision, Deny):
                return self.cache_denial(program, packet.four_tuple.key(), now)
            program.refuse(packet, Reason.PORT if decision.error == errno.ECONNREFUSED else Reason.HOST)
            return None
        if isinstance(decision, ByGateway):
            hop: Hop | None = self._begin_by_gateway(program, packet.four_tuple, decision, now)
        else:
            hop = self._begin_direct(program, packet, now, to)
        if hop is not None:
            if route is None or (outside := route.outside) is None or outside.decision is not decision:
                server = outsider(packets.table_form(packet.destination), decision.names)
                record = self._recorder.describe_outside(program, packet, decision)
                outside = OutsideRoute(decision, FlowParties(program, server, packet.port), record)
                if route is not None:
                    route.outside = outside
            hop.flow.parties = outside.parties
            self._recorder.went_outside(outside.record)
        return hop

    def _begin_by_gateway(self, program: RelayProgram, sent: FourTuple, decision: ByGateway, now: float) -> Hop:
        identity = program.identity
        destination = packets.table_form(sent.destination)
        assert identity is not None
        gateway = self._gateways.pick(decision.gateways, program.id, identity.vip, destination)
        source = identity.source_for(destination)
        peer = RemotePeer(gateway.real, gateway.epoch, DATA, 0, source, 0, destination, sent.port, identity.tags)
        peer.party = decision.client
        self._stats.add("egress")
        return self._remote.open_flow(program, sent, peer, now)

    def cache_denial(self, program: RelayProgram, key: bytes, now: float) -> Hop:
        """Cache a denial briefly, so that a program that keeps sending is not checked and recorded each time."""
        flow = self._flows.create(program.id, now, DENIAL_TTL)
        return self._flows.add_hop(flow, program.id, key, Reason.POLICY)

    def drop_stale_gateways(self, program: RelayProgram) -> None:
        """Drop a program's conversations whose egress gateway is gone, has moved or has been replaced."""
        hops = self._flows.hops(program.id).values()
        for flow in {hop.flow for hop in hops if isinstance(hop.to, RemotePeer) and hop.to.is_egress_gateway}:
            if self._gateways.is_stale(program.id, flow.peer):
                self._flows.drop(flow)
