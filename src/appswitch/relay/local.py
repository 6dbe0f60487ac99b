"""Sets up UDP conversations between two programs of this host, whose packets go straight from device to device.

A conversation is a flow in the conntrack table, with a hop for each direction. A hop maps a key (a datagram's addresses
and ports) to the receiving program and, if needed, a NAT-like rewrite. `flow.allowed` is the (client, server, port)
that policy allowed, kept so that a later policy can be applied to the flow.
"""

from __future__ import annotations

import struct
from random import Random
from typing import TYPE_CHECKING

from appswitch.model.routing.results import Reach
from appswitch.relay import packets
from appswitch.relay.conntrack import FlowTable, Hop, Rewrite, UdpFlow, free_port
from appswitch.relay.loopback import Loopback
from appswitch.relay.loopback_rules import own_addresses
from appswitch.relay.offload.offload import Offload
from appswitch.relay.packets import Packet
from appswitch.relay.program import RelayProgram

if TYPE_CHECKING:
    from appswitch.dns.forward import Stats


class LocalConversations:
    def __init__(self, flows: FlowTable, loopback: Loopback, offload: Offload, stats: Stats, random: Random) -> None:
        self._flows, self._loopback, self._offload = flows, loopback, offload
        self._stats, self._random = stats, random

    def begin(
        self,
        program: RelayProgram,
        packet: Packet,
        key: bytes,
        server: RelayProgram,
        reach: Reach,
        now: float,
        real_port: int | None = None,
    ) -> Hop:
        """Start a conversation, and return the client's hop. `reach` has the addresses that the server is to see.

        `real_port` is given only if the client sends to one of its own addresses, which it shares with the server. It
        is the port that the server has bound; the packet may name an alias port instead (`loopback_rules.py`).
        """
        source_port, target_port = struct.unpack_from("!HH", packet.raw, packet.l4_offset)
        port = target_port if real_port is None else real_port
        source, destination = packets.packed(reach.source), server.local(reach.destination)
        if real_port is not None and (
            server is program or packets.table_form(packet.source) in own_addresses(server.row(0, b"").vip)
        ):
            source = packet.source  # the server has this address too (its virtual IP or 127.0.0.1), so keep it
        flow = self._flows.create(program.id, now)
        flow.allowed = program, server, target_port
        peer_hops = self._flows.hops(server.id)
        # A container's socket on 0.0.0.0 may reply from an address other than the one that it was sent to.
        reply_sources = server.reply_sources(destination) if real_port is None and server.engine_addresses else ()
        other_sources = [address for address in reply_sources if address != destination]

        # Another program with the same virtual IP may already use this source port, so translate it as a NAT would.
        def is_taken(candidate: int) -> bool:
            reply_keys = (
                _reply_key(Rewrite(source, candidate, address, port)) for address in (destination, *other_sources)
            )
            return any(reply_key in peer_hops or (server is program and reply_key == key) for reply_key in reply_keys)

        if real_port is not None and server is not program:
            visible_port = self._loopback.visible_port(program, source_port, server, source, is_taken)
        else:
            visible_port = free_port(source_port, is_taken, self._random)
        change = Rewrite(source, visible_port, destination, port)
        hop = self._add_hops(flow, program, packet, key, server, change, is_reply=True)
        for address in other_sources:
            reverse = Rewrite(packet.destination, target_port, packet.source, source_port)
            self._flows.add_hop(
                flow, server.id, _reply_key(change._replace(destination=address)), program, reverse, is_reply=True
            )
        if real_port is not None or other_sources:
            flow.offload_countdown = 0  # never offload this conversation to the kernel
        return hop

    def begin_reply(self, program: RelayProgram, packet: Packet, key: bytes, reply_hop: Hop, now: float) -> Hop:
        """Start a flow for a server that replies from a new port. `reply_hop` is the hop of its original port."""
        source_port, target_port = struct.unpack_from("!HH", packet.raw, packet.l4_offset)
        client: RelayProgram = reply_hop.to
        visible = reply_hop.change or Rewrite(packet.source, source_port, packet.destination, target_port)
        flow = self._flows.create(program.id, now)
        flow.allowed, flow.routed = reply_hop.flow.allowed, reply_hop.flow.routed
        peer_hops = self._flows.hops(client.id)

        def change(candidate: int) -> Rewrite:
            return Rewrite(visible.source, candidate, visible.destination, visible.port)

        visible_port = free_port(
            source_port, lambda candidate: _reply_key(change(candidate)) in peer_hops, self._random
        )
        return self._add_hops(flow, program, packet, key, client, change(visible_port), is_reply=False)

    def _add_hops(
        self,
        flow: UdpFlow,
        program: RelayProgram,
        packet: Packet,
        key: bytes,
        other: RelayProgram,
        change: Rewrite,
        *,
        is_reply: bool,
    ) -> Hop:
        """Add a hop for each direction, and return the forward one. `is_reply` lets `other` reply from any port."""
        source_port, target_port = struct.unpack_from("!HH", packet.raw, packet.l4_offset)
        if change == Rewrite(packet.source, source_port, packet.destination, target_port):
            hop = self._flows.add_hop(flow, program.id, key, other)
            self._flows.add_hop(flow, other.id, _reply_key(change), program, is_reply=is_reply)
            self._offload.consider(flow, program, other)
        else:
            reverse = Rewrite(packet.destination, target_port, packet.source, source_port)
            hop = self._flows.add_hop(flow, program.id, key, other, change)
            self._flows.add_hop(flow, other.id, _reply_key(change), program, reverse, is_reply=is_reply)
        self._stats.add("conversations")
        return hop


def _reply_key(change: Rewrite) -> bytes:
    """Return the key of the replies to a datagram that is delivered with these addresses and ports."""
    return change.destination + change.source + struct.pack("!HH", change.port, change.source_port)
