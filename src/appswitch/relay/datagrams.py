"""UDP: which way a program's datagram goes (decided once for a conversation), and back.

Nothing is trapped: sockets are native, and what they send arrives here as packets. A datagram for a program of this
host is written into that one's device as it is; its source is a virtual address already.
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
from appswitch.model.routing.affinity import must_leave, undrained
from appswitch.model.routing.decision import ByGateway, Deny, Leave, Reach, Refuse
from appswitch.model.routing.resolve import where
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

_FRAGMENTS = 8
_TURNS = 65536


class _Refused(NamedTuple):
    """The end of a way that leads nowhere."""

    reason: Reason


def _is_by_gateway(to: object) -> bool:
    return isinstance(to, RemotePeer) and to.kind == DATA and not to.row and not to.host


class Datagrams:
    """All programs' conversations. `write` delivers a packet to a program's namespace."""

    def __init__(
        self, loop: EventLoop, table: Table, stats: Stats, virtual_range: str, run_dir: str, write: PacketWriter
    ) -> None:
        self._table, self._stats, self._write = table, stats, write
        self._outcomes = Outcomes(table, stats.add)
        self._recording = ConversationRecorder(table, self._outcomes)
        self._offload = Offload(loop, stats)
        self.affinity = Affinity(run_dir)
        self._flows = FlowTable(
            lambda to: self._egress.on_hop_removed(to),
            last_seen=self._offload.last_seen,
            on_drop=self._forgotten,
            is_open=self._is_open,
        )
        self._egress = EgressConversations(loop, self._flows, stats, write, self._refuse, self._is_open)
        self._hosts = PeerRelays(loop, table, stats, self._arrived)
        self.gateways = DatagramGateways(loop, table, self._hosts, self._gateways_changed)
        self._listening = ListenerQueries(self._hosts, table, stats)
        self._cuts = Cuts(loop, table, self._flows)
        self._loopback = Loopback(loop, run_dir)
        self._routes = Routes(table, virtual_range, self.gateways.all)
        self._engine_ports = EnginePorts(
            loop, table, self._outcomes, self._flows, write, self._routes.virtual, self._egress.release
        )
        self._bound = BoundPorts(
            loop,
            table,
            run_dir,
            self._hosts,
            self._loopback,
            lambda program, port: self._flows.port_closed(program.id, port),
            self._listening.ask,
            self._engine_ports.reconcile,
        )
        self._programs: dict[Owner, RelayProgram] = {}
        self._health = HealthWatch(loop, table, self._flows, self._offload, self._programs)
        self._under: dict[bytes, list[RelayProgram]] = {}
        self._bursts: dict[int, FastPath] = {}
        self.neighbours = Neighbours(table, self._routes, self._outcomes)
        self._hosts.on_new_epoch = self._place
        self._turns: dict[tuple[bytes, int], int] = {}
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
            self._recording,
            self._execute,
        )
        self._remote = RemoteConversations(
            self._flows,
            self._hosts,
            table,
            stats,
            self._outcomes,
            lambda address: self._under.get(vip_behind(address), ()),
            self._programs.get,
            write,
            self._refuse,
            self._random,
            self.affinity,
        )
        self._asking = ReceiverQueries(loop, self._hosts, table, stats, self._found, self._nobody)
        self._remote.on_query_answer = self._told

    def _forgotten(self, flow: UdpFlow) -> None:
        self._offload.forget(flow)
        self.affinity.forget(flow)

    def _arrived(self, found: Datagram, address: tuple[str, int]) -> None:
        if found.kind == ANSWER and found.source == RESOLVER:
            self.gateways.on_dns_answer(found)
        else:
            self._remote.on_datagram(found, address, time.monotonic())

    def _gateways_changed(self) -> None:
        for program in [program for program in self._programs.values() if program.by_gateway]:
            for flow in {hop.flow for hop in self._flows.hops(program.id).values() if _is_by_gateway(hop.to)}:
                if self.gateways.is_stale(program.id, flow.peer.destination, flow.peer.epoch):
                    self._flows.drop(flow)

    def _told(self, said: Datagram, now: float) -> None:
        if len(said.payload) == TCP_QUERY_SIZE + 1:
            self._listening.on_answer(said)
        else:
            self._asking.on_answer(said, now)

    def join(self, node: LocalNode) -> None:
        """This host's place in its cluster, at the start and whenever it changes."""
        self._hosts.join(node)
        self._place()

    def _place(self) -> None:
        self._bound.on_endpoint_change()
        if self._table.relay("") != self._hosts.endpoint:
            self._table.set_relay("", self._hosts.endpoint)

    def attach(self, program: RelayProgram) -> None:
        """Carry the program's datagrams, and those that are for it."""
        if program.identity is not None:
            self._programs[program.id] = program
            self._under.setdefault(program.identity.vip, []).append(program)
            self._bursts[program.id] = FastPath(
                program, self._flows.hops(program.id), self._remote, self._stats, self._offload.on_packet
            )
            self._sandboxes.attach(program)
            self._loopback.attach(program)
            self._bound.attach(program)
            self._offload.attach(program)
            self._health.update(program)

    def retag(self, program: RelayProgram, tags: Tags) -> None:
        if program.identity is not None:
            changed = {key for key, _ in set(tags) ^ set(program.identity.tags)}
            program.identity = replace(program.identity, tags=tags)
            self._bound.on_retag(program)
            retag(self._flows, program, tags)
            if changed & {engine_tags.NETWORK, engine_tags.ACCESS}:
                self._cuts.on_networks_change(program)

    def detach(self, program: RelayProgram) -> None:
        """It has ended: nobody is held to it. Before its descriptors are closed."""
        self._bound.detach(program)
        self._engine_ports.reconcile(program, ())
        self._loopback.detach(program)
        self._sandboxes.detach(program)
        self._asking.cancel_all(program)
        self._bursts.pop(program.id, None)
        self._programs.pop(program.id, None)
        self._flows.remove_owner(program.id)
        self._offload.detach(program)
        program.fragments.clear()
        if program.identity is not None:
            under = self._under.get(program.identity.vip, [])
            if program in under:
                under.remove(program)
            if not under:
                self._under.pop(program.identity.vip, None)

    def close(self) -> None:
        """Close the host's sockets."""
        self._egress.close()
        self._cuts.close()
        self._sandboxes.close()
        self._health.close()
        self._bound.close()
        self._hosts.close()
        self.gateways.close()
        self._offload.close()

    # ---- what programs send ----

    def burst(self, program: RelayProgram) -> FastPath | None:
        """What carries this program's next packets where that is quick."""
        return self._bursts.get(program.id)

    def settle(self, program: RelayProgram) -> None:
        """All that this program has sent so far has gone its way."""
        self._offload.settle(program)

    def carry(self, program: RelayProgram, packet: Packet) -> bool:
        """A UDP packet of a program's: it goes its way, or the program is told why not. True if that took long."""
        now = time.monotonic()
        key = packets.key(packet)
        if key is None:
            begun = program.fragments.get(packets.fragment_key(packet))
            if begun is not None:
                self._pass(program, packet, *begun, now=now)
            return False
        hop = self._flows.find(program.id, key, now)
        if hop is not None and not self._is_current(program, packet, key, hop):
            self.affinity.release(hop.flow)
            self._flows.drop(hop.flow)
            hop = None
        fresh = hop is None
        if hop is None:
            hop = self._open(program, packet, key, now)
        if hop is not None:
            whole = packets.Reassembler()
            if packet.is_fragment:
                while len(program.fragments) >= _FRAGMENTS:
                    del program.fragments[next(iter(program.fragments))]
                program.fragments[packets.fragment_key(packet)] = hop, whole
            self._pass(program, packet, hop, whole, now)
        return fresh

    def _is_current(self, program: RelayProgram, packet: Packet, key: bytes, hop: Hop) -> bool:
        """False if the conversation must be opened again: its instance has gone, has a new relay, or is to be left."""
        to, who = hop.to, program.identity
        if isinstance(to, RemotePeer) and not self._remote.is_current(to):
            return False
        if hop.flow.allowed and isinstance(server := hop.flow.allowed[1], Party) and server.outside:
            if hop.flow.checked_version == (version := self._table.version()):
                return True
            hop.flow.checked_version = version
            return self._table.names_of(packets.table_form(packet.destination)) is None  # a program may have it by now
        if (
            not (isinstance(to, RelayProgram | RemotePeer) and to.failing)
            or hop.flow.checked_version == self._table.version()
        ):
            return True
        assert who is not None
        hop.flow.checked_version = self._table.version()
        pinned, destination = self.affinity.pinned(program, key), packets.table_form(packet.destination)
        if pinned is None or where(who, destination)[0] == who.vip:
            return True
        rows, known = self._rows(program, destination, *struct.unpack_from("!HH", packet.raw, packet.l4_offset))
        lookup = self._routes.lookup(program.caller, destination, packet.port, UDP, rows, known=known)
        decision = self._routes.decide(program.caller, lookup)
        others = decision.instances if isinstance(decision, Reach) else ()
        return not any(must_leave(row, others) for row in rows if pinned.owns(row))

    def _pass(self, program: RelayProgram, packet: Packet, hop: Hop, whole: packets.Reassembler, now: float) -> None:
        """`whole`: of a fragment, what has come of its datagram."""
        to = hop.to
        if isinstance(to, RelayProgram):
            self._stats.add("datagrams", len(packet.payloads) or 1)
            self._write(to, packet.raw if hop.change is None else rewrite(packet, hop.change), packet.offload)
        elif isinstance(to, _Refused):
            self._refuse(program, packet, to.reason)
        elif isinstance(to, RemotePeer):
            payloads = packet.payloads
            if packet.is_fragment and (payload := whole.add(packet)) is not None:
                payloads = [payload]
            for payload in payloads:
                self._remote.send(to, payload, packets.traffic_class(packet))
        elif isinstance(to, EnginePeer):
            to.send(packet.payloads)
        else:
            self._egress.send(program, packet, hop, now)

    def _is_open(self, owner: Owner, key: Key) -> bool:
        """Has the program still a socket that can have sent something with this key?"""
        program = self._programs.get(owner)
        end = (len(key) - 4) // 2
        port, other = struct.unpack_from("!HH", key, 2 * end)
        return program is None or program.has_socket_for(key[end : 2 * end], other, key[:end], port)

    def _refuse(self, program: RelayProgram, packet: Packet, reason: Reason) -> None:
        answer = packets.unreachable(packet, reason)
        if answer is not None:
            self._write(program, answer)

    # ---- a conversation begins ----

    def _open(self, program: RelayProgram, packet: Packet, key: bytes, now: float) -> Hop | None:
        """Route a new conversation. Returns None if the datagram was refused, or waits for another host's answer."""
        who = program.identity
        assert who is not None
        if self._asking.queue_if_pending(program, key, packet):
            return None
        pinned = self.affinity.pinned(program, key)
        if pinned and pinned.is_local and pinned.program not in self._programs and self._table.program(pinned.program):
            return None  # this relay has just started, and is about to be told of the instance: the datagram is lost
        if not pinned and (hop := self._resume_for_client(program, packet, key, now)) is not None:
            return hop
        self._recording.begin()
        source_port, port = struct.unpack_from("!HH", packet.raw, packet.l4_offset)
        destination = packets.table_form(packet.destination)
        vip, shown = where(who, destination)
        own, real = self._loopback.is_own(program, vip), port
        if own:
            others, known = self._under.get(vip, ()), True
            rows, real = self._loopback.receivers(program, shown, source_port, port, others)
        else:
            beside = None if pinned else self._flows.find_any_port(program.id, key)
            if beside is not None and isinstance(beside.to, RelayProgram):
                return self._local.begin_reply(program, packet, key, beside, now)
            if beside is not None and is_link_local(vip):
                return self._remote.open_flow(program, packet, key, beside.to, now)
            # Who has an address of its own is reached through earlier versions, too, if its host is asked first.
            ends = who.source_for(shown), shown, (source_port, port)
            if beside is not None and self._asking.begin(program, packet, key, vip, *ends, now, beside.to.epoch):
                return None
            rows, known = self._rows(program, destination, source_port, port)
        if pinned:
            rows = undrained(rows, pinned.owns)
        caller = program.caller
        to = self._routes.lookup(caller, destination, port, UDP, rows, known=known)
        if to.target is not None:
            return self._sandboxes.begin(program, packet, key, to, now)
        decision = self._routes.decide(caller, to)
        self._outcomes.audit_decision(decision, program.id, (destination, port))
        if isinstance(decision, Reach):
            instances = [row for row in decision.instances if pinned and pinned.owns(row)] or decision.instances
            if len(instances) > 1:
                turn = self._turn(instances[0].vip, port)
                instances = balance.order(instances, turn, self._random, client=who.vip) or instances
            for row in instances:
                if row.remote:
                    hop = self._remote.begin(program, packet, key, row, decision, now)
                elif (server := self._program(row)) is not None:
                    hop = self._local.begin(program, packet, key, server, decision, now, real if own else None)
                else:
                    continue
                self._recording.reached(program, decision, row)
                self.affinity.pin(hop.flow, program, key, row.host, row.instance)
                return hop
            decision = Refuse(NO_LISTENER, service=instances[0].label)
        elif isinstance(decision, Refuse) and known and vip != who.vip:
            source = who.source_for(shown)
            if self._asking.begin(program, packet, key, vip, source, shown, (source_port, port), now):
                return None
        return self._execute(program, packet, key, decision, now)

    def _execute(
        self, program: RelayProgram, packet: Packet, key: bytes, decision: Leave | Deny | Refuse, now: float
    ) -> Hop | None:
        """Carry out a decision that leads to no instance."""
        if isinstance(decision, Deny | Refuse):
            self._recording.rejected(program, packet, decision)
            if isinstance(decision, Deny):
                return self._denied(program, key, now)
            self._refuse(program, packet, Reason.PORT if decision.error == errno.ECONNREFUSED else Reason.HOST)
            return None
        if isinstance(decision, ByGateway):
            hop: Hop | None = self._by_gateway(program, packet, key, decision, now)
        else:
            hop = self._directly(program, packet, key, now)
        if hop is not None:
            hop.flow.allowed = program, outsider(packets.table_form(packet.destination)), packet.port
            self._recording.went_outside(program, packet, decision)
        return hop

    def _resume_for_client(self, server: RelayProgram, packet: Packet, key: bytes, now: float) -> Hop | None:
        """If this answers a client on this host from before a restart, open the conversation as that client would."""
        (source_port,) = struct.unpack_from("!H", packet.raw, packet.l4_offset)
        back = packet.destination + packet.source + struct.pack("!HH", packet.port, source_port)
        for client in self._under.get(vip_behind(packets.table_form(packet.destination)), ())[:MAX_CANDIDATES]:
            if self.affinity.is_pinned_to(client, back, server) and back not in self._flows.hops(client.id):
                raw = packets.udp(packet.destination, packet.port, packet.source, source_port, b"")
                if raw is not None and (question := packets.parse(raw)) is not None:
                    self._open(client, question, back, now)
                    return self._flows.find(server.id, key, now)
        return None

    def _directly(self, program: RelayProgram, packet: Packet, key: bytes, now: float) -> Hop | None:
        """By the host's network, or by a container's engine's: there from the very port that it has bound."""
        if program.sandbox:
            self._bound.catch_up(program)
            if (hop := self._engine_ports.begin(program, packet, key, now)) is not None:
                self._stats.add("egress")
                return hop
        return self._egress.begin(program, packet, key, now)

    def _by_gateway(self, program: RelayProgram, packet: Packet, key: bytes, decision: ByGateway, now: float) -> Hop:
        who, destination = program.identity, packets.table_form(packet.destination)
        assert who is not None
        gateway = self.gateways.pick(decision.gateways, program.id, who.vip, destination)
        source = who.source_for(destination)
        away = RemotePeer(gateway.real, gateway.epoch, DATA, 0, source, 0, destination, packet.port, who.tags)
        away.party = decision.client
        self._stats.add("egress")
        return self._remote.open_flow(program, packet, key, away, now)

    def _rows(
        self, program: RelayProgram, destination: bytes, source_port: int, port: int
    ) -> tuple[list[Service], bool]:
        """Who takes such a datagram, on any host, and whether anybody has the address. Here the kernel is asked."""
        who = program.identity
        assert who is not None
        vip, shown = where(who, destination)
        source = packets.packed(shown if vip == who.vip else who.source_for(shown))
        here = [
            other.row(port, shown)
            for other in self._under.get(vip, ())[:MAX_CANDIDATES]
            if (vip != who.vip or program.shares(other, shown))
            and other.has_socket_for(source, source_port, other.local(shown), port)
        ]
        rows, known = self._table.lookup(vip, port, UDP, client=who, more=here)
        if vip == who.vip:
            rows = [
                row
                for row in rows
                if not row.remote or self._table.sandboxes.visible(who, program.container, [row], shown)
            ]
        return [row for row in rows if not row.cookie and (not row.remote or (row.epoch and row.real[0]))], known

    def _program(self, row: Service) -> RelayProgram | None:
        return next((other for other in self._under.get(row.vip, ()) if other.id == row.program), None)

    def _turn(self, vip: bytes, port: int) -> int:
        if len(self._turns) >= _TURNS:
            self._turns.clear()
        turn = self._turns[vip, port] = self._turns.get((vip, port), -1) + 1
        return turn

    def _denied(self, program: RelayProgram, key: bytes, now: float) -> Hop:
        """For a while: so often a program is asked about and written down that goes on."""
        flow = self._flows.create(program.id, now, DENIAL_TTL)
        return self._flows.add_hop(flow, program.id, key, _Refused(Reason.POLICY))

    def _found(self, question: ReceiverQuery, host: str, place: PeerEndpoint, instance: int, now: float) -> None:
        """Another host has said who takes what waits."""
        program, key, first = question.program, question.key, question.packets[0]
        assert program.identity is not None
        ends = question.source, 0, question.destination, first.port
        away = RemotePeer(
            *place, DATA, instance, *ends, program.identity.tags, host=host, version=self._table.version()
        )
        hop = self._flows.find(program.id, key, now)
        # The other end may have begun this very conversation meanwhile, as a client does after this relay's restart.
        if hop is None or not isinstance(hop.to, RemotePeer) or hop.to.epoch != place.life:
            self._recording.found_remotely(program, first, host, instance)
            hop = self._remote.open_flow(program, first, key, away, now)
            self.affinity.pin(hop.flow, program, key, host, instance)
        for packet in question.packets:
            self._pass(program, packet, hop, packets.Reassembler(), now)

    def _nobody(self, question: ReceiverQuery, reason: Reason, now: float) -> None:
        """Nobody takes it, or may."""
        self._recording.refused_remotely(question.program, question.packets[0], reason)
        if reason is Reason.POLICY:
            self._stats.add("denied")
            self._denied(question.program, question.key, now)
        else:
            self._stats.add("refused")
        for packet in question.packets:
            self._refuse(question.program, packet, reason)

    # ---- errors ----

    def complain(self, program: RelayProgram, packet: Packet) -> None:
        """The kernel of the program's namespace says that a datagram found nobody: whoever sent it is to know."""
        found = parse_icmp_error(packet)
        if found is None:
            return
        key = found.destination + found.source + struct.pack("!HH", found.port, found.source_port)
        hop = self._flows.find(program.id, key, time.monotonic())
        if hop is None:
            return
        if isinstance(hop.to, RelayProgram):
            # As an answer would go back, so the datagram came.
            back = hop.change or Rewrite(found.destination, found.port, found.source, found.source_port)
            sent = packets.udp(back.destination, back.port, back.source, back.source_port, found.payload)
            complained = packets.parse(sent) if sent is not None else None
            if complained is not None:
                self._refuse(hop.to, complained, found.reason)
        elif isinstance(hop.to, RemotePeer):
            self._remote.report_error(hop.to, found.reason)
        if found.reason is Reason.PORT:
            self._flows.drop(hop.flow)  # the next datagram finds another instance, if there is one
