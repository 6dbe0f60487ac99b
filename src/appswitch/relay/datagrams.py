"""Routes the UDP datagrams that programs send: once per conversation, with the result kept in `conntrack.py`.

No UDP call is trapped: what programs send arrives here as packets from their devices. A conversation (flow) leads to a
program on this host, to another host's relay, or outside, and this file hands it to the module for that case. A hop is
one direction of a flow, and `hop.to` its target. A row is an entry of the service table: one instance of a service. A
pin is the saved choice of an instance, and an epoch is the random id of one run of a relay or gateway process.
"""

from __future__ import annotations

import errno
import random
import struct
import time
from dataclasses import replace
from typing import NamedTuple

from appswitch.dns.forward import Stats
from appswitch.header.datagram import ANSWER, DATA, Datagram
from appswitch.linux.event_loop import EventLoop
from appswitch.model.address import is_link_local
from appswitch.model.containers import engine_tags
from appswitch.model.flow import NO_LISTENER
from appswitch.model.gateway import RESOLVER
from appswitch.model.identity import Tags, vip_behind
from appswitch.model.node import LocalNode
from appswitch.model.policy.party import Party, outsider
from appswitch.model.routing import balance
from appswitch.model.routing.balance import must_leave, undrained
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.model.routing.results import ByGateway, Deny, GoOutside, Reach, Refuse
from appswitch.model.service import UDP, PeerEndpoint, Service
from appswitch.relay import packets
from appswitch.relay.affinity import Affinity
from appswitch.relay.bound_ports import BoundPorts
from appswitch.relay.conntrack import FlowTable, Hop, Key, Owner, Rewrite, UdpFlow
from appswitch.relay.cut import Cuts, retag
from appswitch.relay.egress_conversations import EgressConversations
from appswitch.relay.egress_gateways import DatagramGateways
from appswitch.relay.engine_ports import EnginePeer, EnginePorts
from appswitch.relay.fast_path import FastPath
from appswitch.relay.health import HealthWatch
from appswitch.relay.listener_queries import TCP_QUERY_SIZE, ListenerQueries
from appswitch.relay.local import LocalConversations
from appswitch.relay.loopback import Loopback
from appswitch.relay.neighbours import Neighbours
from appswitch.relay.offload.offload import Offload
from appswitch.relay.packets import Packet, Reason
from appswitch.relay.peer_relays import PeerRelays, RemotePeer
from appswitch.relay.program import PacketWriter, RelayProgram
from appswitch.relay.readdress import parse_icmp_error, rewrite
from appswitch.relay.receiver_queries import ReceiverQueries, ReceiverQuery
from appswitch.relay.recording import ConversationRecorder
from appswitch.relay.remote_conversations import DENIAL_TTL, MAX_CANDIDATES, RemoteConversations
from appswitch.relay.sandbox_conversations import SandboxConversations
from appswitch.table.outcomes import Outcomes
from appswitch.table.routes import Routes
from appswitch.table.store import Table

_MAX_FRAGMENTED = 8
_MAX_ROUND_ROBINS = 65536


class _Refused(NamedTuple):
    """The target of a hop whose datagrams are all refused."""

    reason: Reason


def _is_by_gateway(to: object) -> bool:
    """Return whether a hop's target is an egress gateway, which has neither a row nor a host name."""
    return isinstance(to, RemotePeer) and to.kind == DATA and not to.row and not to.host


class UdpRouter:
    """The relay's UDP side: owns the flow table and all that uses it. `write` delivers a packet to a program."""

    def __init__(
        self, loop: EventLoop, table: Table, stats: Stats, virtual_range: str, run_dir: str, write: PacketWriter
    ) -> None:
        self._table, self._stats, self._write = table, stats, write
        self._outcomes = Outcomes(table, stats.add)
        self._recorder = ConversationRecorder(table, self._outcomes)
        self._offload = Offload(loop, stats)
        self.affinity = Affinity(run_dir)
        self._flows = FlowTable(
            lambda to: self._egress.on_hop_removed(to),
            last_seen=self._offload.last_seen,
            on_drop=self._on_flow_dropped,
            is_open=self._is_open,
        )
        self._egress = EgressConversations(loop, self._flows, stats, write, self._refuse, self._is_open)
        self._relays = PeerRelays(loop, table, stats, self._on_remote_datagram)
        self.gateways = DatagramGateways(loop, table, self._relays, self._gateways_changed)
        self._listener_queries = ListenerQueries(self._relays, table, stats)
        self._cuts = Cuts(loop, table, self._flows)
        self._loopback = Loopback(loop, run_dir)
        self._routes = Routes(table, virtual_range, self.gateways.all)
        self._engine_ports = EnginePorts(
            loop, table, self._outcomes, self._flows, write, self._routes.virtual, self._egress.release
        )
        self._bound_ports = BoundPorts(
            loop,
            table,
            run_dir,
            self._relays,
            self._loopback,
            lambda program, port: self._flows.port_closed(program.id, port),
            self._listener_queries.ask,
            self._engine_ports.reconcile,
        )
        self._programs: dict[Owner, RelayProgram] = {}
        self._health = HealthWatch(loop, table, self._flows, self._offload, self._programs)
        self._by_vip: dict[bytes, list[RelayProgram]] = {}
        self._fast_paths: dict[int, FastPath] = {}
        self.neighbours = Neighbours(table, self._routes, self._outcomes)
        self._relays.on_new_epoch = self._publish_endpoint
        self._round_robin: dict[tuple[bytes, int], int] = {}
        self._random = random.Random()
        self._local = LocalConversations(self._flows, self._loopback, self._offload, stats, self._random)
        self._sandboxes = SandboxConversations(
            loop,
            table,
            self._flows,
            self._local,
            self._loopback,
            self._routes,
            self._outcomes,
            self._recorder,
            self._execute,
        )
        self._remote = RemoteConversations(
            self._flows,
            self._relays,
            table,
            stats,
            self._outcomes,
            lambda address: self._by_vip.get(vip_behind(address), ()),
            self._programs.get,
            write,
            self._refuse,
            self._random,
            self.affinity,
        )
        self._receiver_queries = ReceiverQueries(
            loop, self._relays, table, stats, self._on_receiver_found, self._on_no_receiver
        )
        self._remote.on_query_answer = self._on_query_answer

    def _on_flow_dropped(self, flow: UdpFlow) -> None:
        self._offload.forget(flow)
        self.affinity.forget(flow)

    def _on_remote_datagram(self, received: Datagram, address: tuple[str, int]) -> None:
        if received.kind == ANSWER and received.source == RESOLVER:
            self.gateways.on_dns_answer(received)
        else:
            self._remote.on_datagram(received, address, time.monotonic())

    def _gateways_changed(self) -> None:
        """Drop the conversations whose egress gateway is gone or has been replaced."""
        for program in [program for program in self._programs.values() if program.by_gateway]:
            for flow in {hop.flow for hop in self._flows.hops(program.id).values() if _is_by_gateway(hop.to)}:
                if self.gateways.is_stale(program.id, flow.peer.destination, flow.peer.epoch):
                    self._flows.drop(flow)

    def _on_query_answer(self, reply: Datagram, now: float) -> None:
        """Pass another host's answer to the query that it belongs to, about a TCP listener or a UDP receiver."""
        if len(reply.payload) == TCP_QUERY_SIZE + 1:
            self._listener_queries.on_answer(reply)
        else:
            self._receiver_queries.on_answer(reply, now)

    def join(self, node: LocalNode) -> None:
        """Apply this host's cluster settings. Call this at the start and whenever they change."""
        self._relays.join(node)
        self._publish_endpoint()

    def _publish_endpoint(self) -> None:
        """Publish the endpoint at which other hosts reach this relay."""
        self._bound_ports.on_endpoint_change()
        if self._table.relay("") != self._relays.endpoint:
            self._table.set_relay("", self._relays.endpoint)

    def attach(self, program: RelayProgram) -> None:
        if program.identity is not None:
            self._programs[program.id] = program
            self._by_vip.setdefault(program.identity.vip, []).append(program)
            self._fast_paths[program.id] = FastPath(
                program, self._flows.hops(program.id), self._remote, self._stats, self._offload.on_packet
            )
            self._sandboxes.attach(program)
            self._loopback.attach(program)
            self._bound_ports.attach(program)
            self._offload.attach(program)
            self._health.update(program)

    def retag(self, program: RelayProgram, tags: Tags) -> None:
        if program.identity is not None:
            changed = {key for key, _ in set(tags) ^ set(program.identity.tags)}
            program.identity = replace(program.identity, tags=tags)
            self._bound_ports.on_retag(program)
            retag(self._flows, program, tags)
            if changed & {engine_tags.NETWORK, engine_tags.ACCESS}:
                self._cuts.on_networks_change(program)

    def detach(self, program: RelayProgram) -> None:
        """Drop all state of a program that has ended. Call this before its descriptors are closed."""
        self._bound_ports.detach(program)
        self._engine_ports.reconcile(program, ())
        self._loopback.detach(program)
        self._sandboxes.detach(program)
        self._receiver_queries.cancel_all(program)
        self._fast_paths.pop(program.id, None)
        self._programs.pop(program.id, None)
        self._flows.remove_owner(program.id)
        self._offload.detach(program)
        program.fragments.clear()
        if program.identity is not None:
            siblings = self._by_vip.get(program.identity.vip, [])
            if program in siblings:
                siblings.remove(program)
            if not siblings:
                self._by_vip.pop(program.identity.vip, None)

    def close(self) -> None:
        self._egress.close()
        self._cuts.close()
        self._sandboxes.close()
        self._health.close()
        self._bound_ports.close()
        self._relays.close()
        self.gateways.close()
        self._offload.close()

    # ---- Packets from programs ----

    def fast_path(self, program: RelayProgram) -> FastPath | None:
        """Return the program's fast path, or None if its datagrams are not forwarded."""
        return self._fast_paths.get(program.id)

    def settle(self, program: RelayProgram) -> None:
        """Offload the program's waiting conversations, now that all of its queued packets have been forwarded."""
        self._offload.settle(program)

    def forward(self, program: RelayProgram, packet: Packet) -> bool:
        """Forward a program's UDP packet, or refuse it. Return True if it had to be routed, which is costly."""
        now = time.monotonic()
        key = packets.key(packet)
        if key is None:
            fragment_state = program.fragments.get(packets.fragment_key(packet))
            if fragment_state is not None:
                self._send(program, packet, *fragment_state, now=now)
            return False
        hop = self._flows.find(program.id, key, now)
        if hop is not None and not self._is_current(program, packet, key, hop):
            self.affinity.release(hop.flow)
            self._flows.drop(hop.flow)
            hop = None
        is_new = hop is None
        if hop is None:
            hop = self._route(program, packet, key, now)
        if hop is not None:
            reassembler = packets.Reassembler()
            if packet.is_fragment:
                while len(program.fragments) >= _MAX_FRAGMENTED:
                    del program.fragments[next(iter(program.fragments))]
                program.fragments[packets.fragment_key(packet)] = hop, reassembler
            self._send(program, packet, hop, reassembler, now)
        return is_new

    def _is_current(self, program: RelayProgram, packet: Packet, key: bytes, hop: Hop) -> bool:
        """Return False if the conversation must be routed again: its instance is gone, restarted or failing."""
        to, identity = hop.to, program.identity
        if isinstance(to, RemotePeer) and not self._remote.is_current(to):
            return False
        if hop.flow.allowed and isinstance(server := hop.flow.allowed[1], Party) and server.outside:
            if hop.flow.checked_version == (version := self._table.version()):
                return True
            hop.flow.checked_version = version
            # A program may have claimed the address since.
            return self._table.names_of(packets.table_form(packet.destination)) is None
        if (
            not (isinstance(to, RelayProgram | RemotePeer) and to.failing)
            or hop.flow.checked_version == self._table.version()
        ):
            return True
        assert identity is not None
        hop.flow.checked_version = self._table.version()
        pinned, destination = self.affinity.pinned(program, key), packets.table_form(packet.destination)
        if pinned is None or vip_and_destination(identity, destination)[0] == identity.vip:
            return True
        rows, known = self._receivers(program, destination, *struct.unpack_from("!HH", packet.raw, packet.l4_offset))
        lookup = self._routes.lookup(program.caller, destination, packet.port, UDP, rows, known=known)
        decision = self._routes.decide(program.caller, lookup)
        others = decision.instances if isinstance(decision, Reach) else ()
        return not any(must_leave(row, others) for row in rows if pinned.owns(row))

    def _send(
        self, program: RelayProgram, packet: Packet, hop: Hop, reassembler: packets.Reassembler, now: float
    ) -> None:
        """Send a packet along its hop. `reassembler` collects the fragments of a datagram for another host."""
        to = hop.to
        if isinstance(to, RelayProgram):
            self._stats.add("datagrams", len(packet.payloads) or 1)
            self._write(to, packet.raw if hop.change is None else rewrite(packet, hop.change), packet.offload)
        elif isinstance(to, _Refused):
            self._refuse(program, packet, to.reason)
        elif isinstance(to, RemotePeer):
            payloads = packet.payloads
            if packet.is_fragment and (payload := reassembler.add(packet)) is not None:
                payloads = [payload]
            for payload in payloads:
                self._remote.send(to, payload, packets.traffic_class(packet))
        elif isinstance(to, EnginePeer):
            to.send(packet.payloads)
        else:
            self._egress.send(program, packet, hop, now)

    def _is_open(self, owner: Owner, key: Key) -> bool:
        """Return whether the program still has a socket that could have sent datagrams with this key."""
        program = self._programs.get(owner)
        address_size = (len(key) - 4) // 2
        port, peer_port = struct.unpack_from("!HH", key, 2 * address_size)
        return program is None or program.has_socket_for(
            key[address_size : 2 * address_size], peer_port, key[:address_size], port
        )

    def _refuse(self, program: RelayProgram, packet: Packet, reason: Reason) -> None:
        answer = packets.unreachable(packet, reason)
        if answer is not None:
            self._write(program, answer)

    # ---- Routing new conversations ----

    def _route(self, program: RelayProgram, packet: Packet, key: bytes, now: float) -> Hop | None:
        """Route a new conversation. Return None if the datagram was refused, or waits for another host's answer."""
        identity = program.identity
        assert identity is not None
        if self._receiver_queries.queue_if_pending(program, key, packet):
            return None
        pinned = self.affinity.pinned(program, key)
        if pinned and pinned.is_local and pinned.program not in self._programs and self._table.program(pinned.program):
            return None  # this relay has just started and the instance is not attached yet: drop the datagram
        if not pinned and (hop := self._resume_for_client(program, packet, key, now)) is not None:
            return hop
        self._recorder.begin()
        source_port, port = struct.unpack_from("!HH", packet.raw, packet.l4_offset)
        destination = packets.table_form(packet.destination)
        vip, visible = vip_and_destination(identity, destination)
        is_own_vip, real_port = self._loopback.is_own(program, vip), port
        if is_own_vip:
            others, known = self._by_vip.get(vip, ()), True
            rows, real_port = self._loopback.receivers(program, visible, source_port, port, others)
        else:
            reply_hop = None if pinned else self._flows.find_any_port(program.id, key)
            if reply_hop is not None and isinstance(reply_hop.to, RelayProgram):
                return self._local.begin_reply(program, packet, key, reply_hop, now)
            if reply_hop is not None and is_link_local(vip):
                return self._remote.open_flow(program, packet, key, reply_hop.to, now)
            # Ask the peer's host first: that way a peer with its own address is reached through older versions too.
            endpoints = identity.source_for(visible), visible, (source_port, port)
            if reply_hop is not None and self._receiver_queries.begin(
                program, packet, key, vip, *endpoints, now, reply_hop.to.epoch
            ):
                return None
            rows, known = self._receivers(program, destination, source_port, port)
        if pinned:
            rows = undrained(rows, pinned.owns)
        caller = program.caller
        lookup = self._routes.lookup(caller, destination, port, UDP, rows, known=known)
        if lookup.target is not None:
            return self._sandboxes.begin(program, packet, key, lookup, now)
        decision = self._routes.decide(caller, lookup)
        self._outcomes.audit_decision(decision, program.id, (destination, port))
        if isinstance(decision, Reach):
            instances = [row for row in decision.instances if pinned and pinned.owns(row)] or decision.instances
            if len(instances) > 1:
                turn = self._next_turn(instances[0].vip, port)
                instances = balance.order(instances, turn, self._random, client=identity.vip) or instances
            for row in instances:
                if row.remote:
                    hop = self._remote.begin(program, packet, key, row, decision, now)
                elif (server := self._program(row)) is not None:
                    hop = self._local.begin(
                        program, packet, key, server, decision, now, real_port if is_own_vip else None
                    )
                else:
                    continue
                self._recorder.reached(program, decision, row)
                self.affinity.pin(hop.flow, program, key, row.host, row.instance)
                return hop
            decision = Refuse(NO_LISTENER, service=instances[0].label)
        elif isinstance(decision, Refuse) and known and vip != identity.vip:
            source = identity.source_for(visible)
            if self._receiver_queries.begin(program, packet, key, vip, source, visible, (source_port, port), now):
                return None
        return self._execute(program, packet, key, decision, now)

    def _execute(
        self, program: RelayProgram, packet: Packet, key: bytes, decision: GoOutside | Deny | Refuse, now: float
    ) -> Hop | None:
        """Carry out a decision that reaches no instance: go outside, deny, or refuse."""
        if isinstance(decision, Deny | Refuse):
            self._recorder.rejected(program, packet, decision)
            if isinstance(decision, Deny):
                return self._cache_denial(program, key, now)
            self._refuse(program, packet, Reason.PORT if decision.error == errno.ECONNREFUSED else Reason.HOST)
            return None
        if isinstance(decision, ByGateway):
            hop: Hop | None = self._begin_by_gateway(program, packet, key, decision, now)
        else:
            hop = self._begin_direct(program, packet, key, now)
        if hop is not None:
            hop.flow.allowed = program, outsider(packets.table_form(packet.destination)), packet.port
            self._recorder.went_outside(program, packet, decision)
        return hop

    def _resume_for_client(self, server: RelayProgram, packet: Packet, key: bytes, now: float) -> Hop | None:
        """If this is a reply to a local client from before a restart, reopen the conversation as that client."""
        (source_port,) = struct.unpack_from("!H", packet.raw, packet.l4_offset)
        client_key = packet.destination + packet.source + struct.pack("!HH", packet.port, source_port)
        for client in self._by_vip.get(vip_behind(packets.table_form(packet.destination)), ())[:MAX_CANDIDATES]:
            if self.affinity.is_pinned_to(client, client_key, server) and client_key not in self._flows.hops(client.id):
                raw = packets.udp(packet.destination, packet.port, packet.source, source_port, b"")
                if raw is not None and (request := packets.parse(raw)) is not None:
                    self._route(client, request, client_key, now)
                    return self._flows.find(server.id, key, now)
        return None

    def _begin_direct(self, program: RelayProgram, packet: Packet, key: bytes, now: float) -> Hop | None:
        """Start an outside conversation from this host. A container sends from its own bound port, if it has one."""
        if program.sandbox:
            self._bound_ports.catch_up(program)
            if (hop := self._engine_ports.begin(program, packet, key, now)) is not None:
                self._stats.add("egress")
                return hop
        return self._egress.begin(program, packet, key, now)

    def _begin_by_gateway(
        self, program: RelayProgram, packet: Packet, key: bytes, decision: ByGateway, now: float
    ) -> Hop:
        identity, destination = program.identity, packets.table_form(packet.destination)
        assert identity is not None
        gateway = self.gateways.pick(decision.gateways, program.id, identity.vip, destination)
        source = identity.source_for(destination)
        peer = RemotePeer(gateway.real, gateway.epoch, DATA, 0, source, 0, destination, packet.port, identity.tags)
        peer.party = decision.client
        self._stats.add("egress")
        return self._remote.open_flow(program, packet, key, peer, now)

    def _receivers(
        self, program: RelayProgram, destination: bytes, source_port: int, port: int
    ) -> tuple[list[Service], bool]:
        """Return the possible receivers on all hosts, and whether any program has the address (`known`).

        Local ones come from the kernel. The table's local rows, which have a socket `cookie`, may be outdated.
        """
        identity = program.identity
        assert identity is not None
        vip, visible = vip_and_destination(identity, destination)
        source = packets.packed(visible if vip == identity.vip else identity.source_for(visible))
        local_rows = [
            other.row(port, visible)
            for other in self._by_vip.get(vip, ())[:MAX_CANDIDATES]
            if (vip != identity.vip or program.shares(other, visible))
            and other.has_socket_for(source, source_port, other.local(visible), port)
        ]
        rows, known = self._table.lookup(vip, port, UDP, client=identity, more=local_rows)
        if vip == identity.vip:
            rows = [
                row
                for row in rows
                if not row.remote or self._table.sandboxes.visible(identity, program.container, [row], visible)
            ]
        return [row for row in rows if not row.cookie and (not row.remote or (row.epoch and row.real[0]))], known

    def _program(self, row: Service) -> RelayProgram | None:
        return next((other for other in self._by_vip.get(row.vip, ()) if other.id == row.program), None)

    def _next_turn(self, vip: bytes, port: int) -> int:
        """Advance and return the round-robin position of a service's port."""
        if len(self._round_robin) >= _MAX_ROUND_ROBINS:
            self._round_robin.clear()
        turn = self._round_robin[vip, port] = self._round_robin.get((vip, port), -1) + 1
        return turn

    def _cache_denial(self, program: RelayProgram, key: bytes, now: float) -> Hop:
        """Cache a denial briefly, so that a program that keeps sending is not checked and recorded each time."""
        flow = self._flows.create(program.id, now, DENIAL_TTL)
        return self._flows.add_hop(flow, program.id, key, _Refused(Reason.POLICY))

    def _on_receiver_found(
        self, query: ReceiverQuery, host: str, endpoint: PeerEndpoint, instance: int, now: float
    ) -> None:
        """Open the conversation to the receiver that another host has reported, and send the queued packets."""
        program, key, first = query.program, query.key, query.packets[0]
        assert program.identity is not None
        endpoints = query.source, 0, query.destination, first.port
        peer = RemotePeer(
            *endpoint, DATA, instance, *endpoints, program.identity.tags, host=host, version=self._table.version()
        )
        hop = self._flows.find(program.id, key, now)
        # The peer may have opened this same conversation meanwhile, as a client does after this relay restarts.
        if hop is None or not isinstance(hop.to, RemotePeer) or hop.to.epoch != endpoint.incarnation:
            self._recorder.found_remotely(program, first, host, instance)
            hop = self._remote.open_flow(program, first, key, peer, now)
            self.affinity.pin(hop.flow, program, key, host, instance)
        for packet in query.packets:
            self._send(program, packet, hop, packets.Reassembler(), now)

    def _on_no_receiver(self, query: ReceiverQuery, reason: Reason, now: float) -> None:
        """Refuse the queued packets, because no other host has a receiver that policy allows."""
        self._recorder.refused_remotely(query.program, query.packets[0], reason)
        if reason is Reason.POLICY:
            self._stats.add("denied")
            self._cache_denial(query.program, query.key, now)
        else:
            self._stats.add("refused")
        for packet in query.packets:
            self._refuse(query.program, packet, reason)

    # ---- ICMP errors ----

    def on_icmp_error(self, program: RelayProgram, packet: Packet) -> None:
        """Pass an ICMP error from a receiver's namespace on to the sender of the datagram."""
        error = parse_icmp_error(packet)
        if error is None:
            return
        key = error.destination + error.source + struct.pack("!HH", error.port, error.source_port)
        hop = self._flows.find(program.id, key, time.monotonic())
        if hop is None:
            return
        if isinstance(hop.to, RelayProgram):
            # Rebuild the datagram as its sender sent it, by applying the rewrite for replies.
            reverse = hop.change or Rewrite(error.destination, error.port, error.source, error.source_port)
            sent = packets.udp(reverse.destination, reverse.port, reverse.source, reverse.source_port, error.payload)
            original = packets.parse(sent) if sent is not None else None
            if original is not None:
                self._refuse(hop.to, original, error.reason)
        elif isinstance(hop.to, RemotePeer):
            self._remote.report_error(hop.to, error.reason)
        if error.reason is Reason.PORT:
            self._flows.drop(hop.flow)  # the next datagram finds another instance, if there is one
