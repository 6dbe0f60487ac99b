"""Sets up UDP conversations between two programs of this host, whose packets go straight from device to device.

A conversation is a flow in the connection tracking table, with one entry (a hop) for each direction. The relay acts
like a NAT: `sent` is a datagram's addresses and ports as its sender wrote them, and `delivered` as its receiver sees
them. The source port changes only if the receiver could not otherwise tell two conversations apart.
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

from appswitch.dns.forward import Stats
from appswitch.model.routing.results import Reach
from appswitch.relay.offload.offload import Offload
from appswitch.relay.packets.packets import FourTuple, packed
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.conntrack import FlowParties, FlowTable, Hop, UdpFlow, free_port
from appswitch.relay.udp.loopback import Loopback


@dataclass(eq=False)
class LocalConversations:
    """Each `begin` method starts a conversation, and returns the hop for its first datagram.

    `route` is the routing decision, which has the addresses that the server is to see.
    """

    _flows: FlowTable
    _loopback: Loopback
    _offload: Offload
    _stats: Stats
    _random: Random

    def begin(self, client: RelayProgram, sent: FourTuple, server: RelayProgram, route: Reach, now: float) -> Hop:
        """Start a conversation with a server of this host."""
        flow = self._create_flow(client, FlowParties(client, server, sent.port), now)
        source, destination = packed(route.source), server.local_address(route.destination)
        if route.source == route.destination or server.has_address(source):
            source = packed(client.visible_source(sent, route.source))
            return self._begin_within_vip(
                flow, client, sent, server, sent._replace(source=source, destination=destination)
            )
        other_sources = []
        if server.engine_addresses:  # a container's socket on 0.0.0.0 may reply from an address other than that one
            other_sources = [address for address in server.reply_sources(destination) if address != destination]
        flows, reply_key = self._flows, sent.reply_key()
        is_usual = not (other_sources or flows.previous_ports or server is client or reply_key in flows.hops(server.id))
        if is_usual and source == sent.source and destination == sent.destination:  # nothing must be rewritten
            hop = flows.add_hop(flow, client.id, sent.key(), server)
            flows.add_hop(flow, server.id, reply_key, client, None, True)
            self._offload.consider(flow, client, server)
            return hop

        def is_taken(port: int) -> bool:
            replies = (FourTuple(address, sent.port, source, port) for address in (destination, *other_sources))
            return any(self._is_in_use(server, reply, client, sent) for reply in replies)

        preferred = self._flows.preferred_port(client.id, sent.key(), sent.source_port)
        delivered = FourTuple(source, free_port(preferred, is_taken, self._random), destination, sent.port)
        hop = self._add_hop(flow, client, sent, server, delivered)
        self._add_hop(flow, server, delivered.reversed(), client, sent.reversed(), any_port=True)
        for address in other_sources:
            reply = delivered.reversed()._replace(source=address)
            self._flows.add_hop(flow, server.id, reply.key(), client, sent.reversed(), any_port=True)
        if delivered == sent and not other_sources:  # the kernel can only forward packets unchanged
            self._offload.consider(flow, client, server)
        return hop

    def _begin_within_vip(
        self, flow: UdpFlow, client: RelayProgram, sent: FourTuple, server: RelayProgram, delivered: FourTuple
    ) -> Hop:
        """Add the hops for a server that has the source address of `delivered` itself."""
        flow.within_vip = True
        if server is client and delivered == sent:  # the reply needs no help
            return self._add_hop(flow, client, sent, server, delivered)
        if server.has_address(delivered.source):
            self._loopback.divert(server, delivered.source)
        reply = delivered.reversed()

        def is_taken(port: int) -> bool:
            return self._is_in_use(server, reply._replace(port=port), client, sent)

        preferred = self._flows.preferred_port(client.id, sent.key(), sent.source_port)
        delivered = delivered._replace(source_port=free_port(preferred, is_taken, self._random))
        hop = self._add_hop(flow, client, sent, server, delivered)
        self._add_hop(flow, server, delivered.reversed(), client, sent.reversed(), any_port=True)
        return hop

    def begin_reply(self, server: RelayProgram, sent: FourTuple, original: Hop, now: float) -> Hop:
        """Start a flow for a server that replies from a new port, as in TFTP. `original` is the hop of its old port."""
        client: RelayProgram = original.to
        flow = self._create_flow(server, original.flow.parties, now)
        flow.at_engine_address = original.flow.at_engine_address
        flow.within_vip = original.flow.within_vip
        visible = original.rewrite or sent

        def is_taken(port: int) -> bool:
            return self._is_in_use(client, visible._replace(source_port=port).reversed(), server, sent)

        delivered = visible._replace(source_port=free_port(sent.source_port, is_taken, self._random))
        hop = self._add_hop(flow, server, sent, client, delivered)
        self._add_hop(flow, client, delivered.reversed(), server, sent.reversed())
        if delivered == sent and not flow.within_vip:
            self._offload.consider(flow, server, client)
        return hop

    def _create_flow(self, sender: RelayProgram, parties: FlowParties | None, now: float) -> UdpFlow:
        flow = self._flows.create(sender.id, now)
        flow.parties = parties
        self._stats.add("conversations")
        return flow

    def _is_in_use(self, server: RelayProgram, reply: FourTuple, client: RelayProgram, sent: FourTuple) -> bool:
        """Return whether such a reply would go to another socket, or look like the server's own request."""
        return (
            self._flows.is_taken(server.id, reply.key()) or server.keeps(reply) or (server is client and reply == sent)
        )

    def _add_hop(
        self,
        flow: UdpFlow,
        sender: RelayProgram,
        sent: FourTuple,
        receiver: RelayProgram,
        delivered: FourTuple,
        any_port: bool = False,
    ) -> Hop:
        """Add one direction of a flow. With `any_port`, the sender may also use other source ports."""
        # The fast path leaves a hop with a `rewrite` to the slow one, which checks that its receiver still exists.
        rewrite = None if delivered == sent and not flow.within_vip else delivered
        return self._flows.add_hop(flow, sender.id, sent.key(), receiver, rewrite, any_port)
