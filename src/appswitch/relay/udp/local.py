"""Sets up UDP conversations between two programs of this host, whose packets go straight from device to device.

A conversation is a flow in the connection tracking table, with one entry (a hop) for each direction. The relay acts
like a NAT: `sent` is a datagram's addresses and ports as its sender wrote them, and `delivered` as its receiver sees
them. The source port changes only if the receiver could not otherwise tell two conversations apart.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from appswitch.dns.forward import Stats
from appswitch.model.routing.results import Reach
from appswitch.relay.offload.offload import Offload
from appswitch.relay.packets.packets import FourTuple, packed
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.conntrack import FlowParties, FlowTable, Hop, UdpFlow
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
        keeps_addresses = source == sent.source and destination == sent.destination
        if is_usual and keeps_addresses and not flows.is_resting(server.id, reply_key, now):  # nothing is rewritten
            hop = flows.add_hop(flow, client.id, sent.key(), server)
            flows.add_reply_hop(flow, server.id, reply_key, client, None, True)
            self._offload.consider(flow, client, server)
            return hop
        delivered = sent._replace(source=source, destination=destination)
        delivered = self._with_free_port(client, sent, server, delivered, now, other_sources)
        hop = self._add_hops(flow, client, sent, server, delivered, any_port=True)
        for address in other_sources:
            reply = delivered.reversed()._replace(source=address)
            self._flows.add_reply_hop(flow, server.id, reply.key(), client, sent.reversed(), any_port=True)
        if delivered == sent and not other_sources:  # the kernel can only forward packets unchanged
            self._offload.consider(flow, client, server)
        return hop

    def _begin_within_vip(
        self, flow: UdpFlow, client: RelayProgram, sent: FourTuple, server: RelayProgram, delivered: FourTuple
    ) -> Hop:
        """Add the hops for a server that has the source address of `delivered` itself."""
        flow.within_vip = True
        if server is client and delivered == sent:  # the reply needs no help
            return self._flows.add_hop(flow, client.id, sent.key(), server, delivered)
        if server.has_address(delivered.source):
            self._loopback.divert(server, delivered.source)
        delivered = self._with_free_port(client, sent, server, delivered, flow.last_seen)
        return self._add_hops(flow, client, sent, server, delivered, any_port=True)

    def begin_reply(self, server: RelayProgram, sent: FourTuple, original: Hop, now: float) -> Hop:
        """Start a flow for a server that replies from a new port, as in TFTP. `original` is the hop of its old port."""
        client: RelayProgram = original.to
        flow = self._create_flow(server, original.flow.parties, now)
        flow.at_engine_address = original.flow.at_engine_address
        flow.within_vip = original.flow.within_vip
        delivered = self._with_free_port(server, sent, client, original.rewrite or sent, now)
        hop = self._add_hops(flow, server, sent, client, delivered)
        if delivered == sent and not flow.within_vip:
            self._offload.consider(flow, server, client)
        return hop

    def _create_flow(self, sender: RelayProgram, parties: FlowParties | None, now: float) -> UdpFlow:
        flow = self._flows.create(sender.id, now)
        flow.parties = parties
        self._stats.add("conversations")
        return flow

    def _with_free_port(
        self,
        sender: RelayProgram,
        sent: FourTuple,
        receiver: RelayProgram,
        delivered: FourTuple,
        now: float,
        other_sources: Sequence[bytes] = (),
    ) -> FourTuple:
        """Return `delivered` with a source port that is free, also for the receiver's replies from `other_sources`."""
        preferred = self._flows.preferred_port(sender.id, sent.key(), sent.source_port)
        reply = delivered.reversed()._replace(port=preferred)

        def is_taken(port: int) -> bool:
            replies = (reply._replace(source=address, port=port) for address in (reply.source, *other_sources))
            return any(self._is_in_use(receiver, each, sender, sent) for each in replies)

        port = self._flows.source_port((sender.id, sent.key()), receiver.id, reply.key(), is_taken, now)
        return delivered._replace(source_port=port)

    def _is_in_use(self, server: RelayProgram, reply: FourTuple, client: RelayProgram, sent: FourTuple) -> bool:
        """Return whether such a reply would go to another socket, or look like the server's own request."""
        return (
            self._flows.is_taken(server.id, reply.key()) or server.keeps(reply) or (server is client and reply == sent)
        )

    def _add_hops(
        self,
        flow: UdpFlow,
        sender: RelayProgram,
        sent: FourTuple,
        receiver: RelayProgram,
        delivered: FourTuple,
        any_port: bool = False,
    ) -> Hop:
        """Add both directions of a flow, and return the first. With `any_port`, replies may come from any port."""
        # The fast path leaves a hop with a `rewrite` to the slow one, which checks that its receiver still exists.
        is_unchanged = delivered == sent and not flow.within_vip
        hop = self._flows.add_hop(flow, sender.id, sent.key(), receiver, None if is_unchanged else delivered)
        reply = None if is_unchanged else sent.reversed()
        self._flows.add_reply_hop(flow, receiver.id, delivered.reply_key(), sender, reply, any_port)
        return hop
