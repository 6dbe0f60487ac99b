"""Forwards the UDP datagrams that the fast path leaves: each follows its conversation's hop, or begins a conversation.

No call that sends is trapped: what programs send arrives here as packets from their devices.
"""

import time
from dataclasses import dataclass

from appswitch.dns.forward import Stats
from appswitch.relay.container_hooks import ContainerPeer
from appswitch.relay.egress.conversations import EgressConversations, OutsidePeer
from appswitch.relay.other_hosts.peer_relays import PeerRelays, RemotePeer
from appswitch.relay.other_hosts.remote_conversations import RemoteConversations
from appswitch.relay.packets import packets
from appswitch.relay.packets.packets import Packet, Reason
from appswitch.relay.packets.readdress import parse_icmp_error, rewrite
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.affinity import Affinity
from appswitch.relay.udp.conntrack import FlowTable, Hop
from appswitch.relay.udp.first_datagrams import FirstDatagrams
from appswitch.relay.udp.stale_routes import StaleRoutes


@dataclass(eq=False)
class Datagrams:
    _flows: FlowTable
    _first_datagrams: FirstDatagrams
    _stale_routes: StaleRoutes
    _affinity: Affinity
    _relays: PeerRelays
    _remote: RemoteConversations
    _egress: EgressConversations
    _stats: Stats

    def forward(self, program: RelayProgram, packet: Packet) -> bool:
        """Forward a program's UDP packet, or refuse it. Return True if it had to be routed, which is costly."""
        now = time.monotonic()
        if (key := packets.key(packet)) is None:
            return False
        hop = self._flows.find(program.id, key, now)
        if hop is not None and not self._stale_routes.is_current(program, packet, key, hop):
            self._affinity.release(hop.flow)
            self._flows.drop(hop.flow)
            hop = None
        if hop is None and self._flows.is_resting(program.id, key, now):
            self._stats.add("udp_late")  # if it were routed, it could reach another socket with that port
            return False
        is_new = hop is None
        if hop is None:
            hop = self._first_datagrams.begin(program, packet, key, now)
        if hop is not None:
            self.send(program, packet, hop, now)
        return is_new

    def send(self, program: RelayProgram, packet: Packet, hop: Hop, now: float) -> None:
        """Send a packet along its hop: to a program of this host, to another host, or outside."""
        to = hop.to
        if isinstance(to, RelayProgram):
            self._stats.add("datagrams", len(packet.payloads) or 1)
            new = hop.rewrite
            to.write(packet.raw if new is None or new == packet.four_tuple else rewrite(packet, new), packet.offload)
        elif isinstance(to, RemotePeer):
            self._relays.send_all(to, packet.payloads, packets.traffic_class(packet))
        elif isinstance(to, OutsidePeer):
            self._egress.send(hop, packet.payloads, packets.traffic_class(packet), packets.hop_limit(packet.raw), now)
        elif isinstance(to, Reason):  # a cached denial
            program.refuse(packet, to)
        else:
            peer: ContainerPeer = to
            peer.send(packet.payloads, packets.traffic_class(packet), packets.hop_limit(packet.raw))

    def on_icmp_error(self, program: RelayProgram, packet: Packet) -> None:
        """Pass an ICMP error from a receiver's namespace on to the sender of the datagram."""
        if (error := parse_icmp_error(packet)) is None:
            return
        reply = error.quoted.reversed()
        if (hop := self._flows.find(program.id, reply.key(), time.monotonic())) is None:
            return
        if isinstance(hop.to, RelayProgram):
            # The sender's datagram was the reverse of a reply as it would be delivered.
            hop.to.refuse_earlier((hop.rewrite or reply).reversed(), error.reason, error.payload)
        elif isinstance(hop.to, RemotePeer):
            self._remote.report_error(hop.to, error.reason)
        if error.reason is Reason.PORT:
            self._flows.drop(hop.flow)  # the next datagram finds another instance, if there is one
