"""Conversations between two programs of this host: packets go from one's device to the other's."""

from __future__ import annotations

import struct
from random import Random
from typing import TYPE_CHECKING

from appswitch.model.routing.decision import Reach
from appswitch.relay import packets
from appswitch.relay.conntrack import Change, Flow, Flows, Hop, free_port
from appswitch.relay.loopback import Loopback
from appswitch.relay.loopback_rules import meant
from appswitch.relay.offload.offload import Offload
from appswitch.relay.packets import Packet
from appswitch.relay.program import Program

if TYPE_CHECKING:
    from appswitch.dns.forward import Stats


class Local:
    """Shares the `flows` with Datagrams."""

    def __init__(self, flows: Flows, sharing: Loopback, offload: Offload, stats: Stats, random: Random) -> None:
        self._flows, self._loopback, self._offload = flows, sharing, offload
        self._stats, self._random = stats, random

    def begin(
        self,
        program: Program,
        packet: Packet,
        key: bytes,
        server: Program,
        reach: Reach,
        now: float,
        own: int | None = None,
    ) -> Hop:
        """A conversation begins; `own`: of one virtual IP, and the server's true port."""
        source_port, asked = struct.unpack_from("!HH", packet.raw, packet.at)
        port = asked if own is None else own
        source, destination = packets.packed(reach.source), server.local(reach.destination)
        if own is not None and (server is program or packets.stored(packet.source) in meant(server.row(0, b"").vip)):
            source = packet.source  # as over loopback
        flow = self._flows.begin(program.id, now)
        flow.allowed = program, server, asked
        there = self._flows.hops(server.id)
        # A container's socket on 0.0.0.0 may answer from another address than the one that was asked.
        usual = server.answers_from(destination) if own is None and server.engine_addresses else ()
        others = [each for each in usual if each != destination]

        # Another program of the same virtual IP may talk to this one from this very port: as in a translator.
        def taken(shown: int) -> bool:
            backs = (_back(Change(source, shown, each, port)) for each in (destination, *others))
            return any(back in there or (server is program and back == key) for back in backs)

        if own is not None and server is not program:
            shown_port = self._loopback.shown(program, source_port, server, source, taken)
        else:
            shown_port = free_port(source_port, taken, self._random)
        change = Change(source, shown_port, destination, port)
        hop = self._lead(flow, program, packet, key, server, change, answers=True)
        for each in others:
            reverse = Change(packet.destination, asked, packet.source, source_port)
            self._flows.lead(flow, server.id, _back(change._replace(destination=each)), program, reverse, answers=True)
        if own is not None or others:
            flow.due = 0
        return hop

    def answer(self, program: Program, packet: Packet, key: bytes, beside: Hop, now: float) -> Hop:
        """The other end of a conversation answers from another port than that of `beside`, whatever it is called."""
        source_port, asked = struct.unpack_from("!HH", packet.raw, packet.at)
        client: Program = beside.to
        seen = beside.change or Change(packet.source, source_port, packet.destination, asked)
        flow = self._flows.begin(program.id, now)
        flow.allowed, flow.routed = beside.flow.allowed, beside.flow.routed
        there = self._flows.hops(client.id)

        def change(shown: int) -> Change:
            return Change(seen.source, shown, seen.destination, seen.port)

        shown_port = free_port(source_port, lambda shown: _back(change(shown)) in there, self._random)
        return self._lead(flow, program, packet, key, client, change(shown_port), answers=False)

    def _lead(
        self, flow: Flow, program: Program, packet: Packet, key: bytes, other: Program, change: Change, *, answers: bool
    ) -> Hop:
        """There with this change, and back."""
        source_port, asked = struct.unpack_from("!HH", packet.raw, packet.at)
        if change == Change(packet.source, source_port, packet.destination, asked):
            hop = self._flows.lead(flow, program.id, key, other)
            self._flows.lead(flow, other.id, _back(change), program, answers=answers)
            self._offload.consider(flow, program, other)
        else:
            reverse = Change(packet.destination, asked, packet.source, source_port)
            hop = self._flows.lead(flow, program.id, key, other, change)
            self._flows.lead(flow, other.id, _back(change), program, reverse, answers=answers)
        self._stats.add("conversations")
        return hop


def _back(change: Change) -> bytes:
    """The key of what answers a datagram that came with these addresses and ports."""
    return change.destination + change.source + struct.pack("!HH", change.port, change.source_port)
