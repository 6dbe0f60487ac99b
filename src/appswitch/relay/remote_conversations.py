"""Forwards UDP conversations between programs on different hosts, from relay to relay. Both relays apply policy.

This file serves both the client's host and the server's. A flow is a conversation in the conntrack table. Each of its
hops sends the datagrams with one key (addresses and ports) to `to`, with the addresses of `rewrite`. A row is an entry
of the service table: one instance of a service, whose `real` is the address of its host's relay. An epoch is the random
id of one run of a relay. A datagram between relays is DATA for a server, an ANSWER for a client, an error (NOBODY,
DENIED), or a query for a receiver (ASK), to which TELL is the response.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from itertools import islice
from random import Random

from appswitch.dns.forward import Stats
from appswitch.header import datagram
from appswitch.header.datagram import Datagram
from appswitch.model.address import is_loopback, is_v4
from appswitch.model.identity import vip_behind
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import remote_client
from appswitch.model.routing import balance
from appswitch.model.routing.resolve import may_deliver
from appswitch.model.routing.results import Reach
from appswitch.model.service import UDP, PeerEndpoint, Service, instance_number, program_of
from appswitch.model.states import FAILING
from appswitch.relay import packets
from appswitch.relay.affinity import Affinity
from appswitch.relay.conntrack import FlowParties, FlowTable, Hop, Owner, free_port
from appswitch.relay.host_queries import QUERY_NUMBER
from appswitch.relay.journal import header_fields
from appswitch.relay.listener_queries import TCP_QUERY_SIZE, find_listener
from appswitch.relay.packets import FourTuple, Reason, packed
from appswitch.relay.peer_relays import PeerRelays, RemotePeer
from appswitch.relay.program import RelayProgram
from appswitch.relay.resumption import BY_REMOTE, SavedFlows
from appswitch.table.codec import service_key
from appswitch.table.outcomes import Outcomes
from appswitch.table.store import Table

#: The owner of the hops for datagrams from other hosts. Their keys begin with the sending relay's epoch.
REMOTE_OWNER = "@"
#: The limit on conversations started by one other host, and the seconds for which a denial is cached.
_MAX_FLOWS_PER_HOST, DENIAL_TTL = 16384, 1.0
#: How many programs of one virtual IP are checked for a socket that receives a datagram.
MAX_CANDIDATES = 256
_REASONS = {datagram.NOBODY: Reason.PORT, datagram.DENIED: Reason.POLICY}
_KINDS = {Reason.PORT: datagram.NOBODY, Reason.HOST: datagram.NOBODY, Reason.POLICY: datagram.DENIED}


@dataclass(eq=False)
class RemoteConversations:
    _flows: FlowTable
    relays: PeerRelays
    _table: Table
    _stats: Stats
    _outcomes: Outcomes
    _programs: Mapping[Owner, RelayProgram]  # this host's, by id
    _programs_at: Callable[[bytes], Iterable[RelayProgram]]  # those that have an address
    _random: Random
    _affinity: Affinity
    _saved: SavedFlows

    # ---- Datagrams from programs on this host ----

    def begin(self, program: RelayProgram, sent: FourTuple, row: Service, route: Reach, now: float) -> Hop:
        """Start a conversation with the instance `row` on another host. `route` has the addresses that it is to see."""
        identity = program.identity
        assert identity is not None
        endpoints = route.source, 0, route.destination, sent.port
        peer = RemotePeer(row.real, row.epoch, datagram.DATA, row.instance, *endpoints, identity.tags, service_key(row))
        peer.version, peer.failing = self._table.version(), row.state in FAILING
        access = self._table.policy.access()
        peer.party = access.party_for(row.host, identity)
        hop = self.open_flow(program, sent, peer, now)
        hop.flow.parties = FlowParties(program, access.party(row), sent.port)
        return hop

    def open_flow(self, program: RelayProgram, sent: FourTuple, peer: RemotePeer, now: float) -> Hop:
        """Create a flow to `peer` with hops in both directions, and choose the source port that the peer sees."""
        flow = self._flows.create(program.id, now)
        remote_hops = self._flows.hops(REMOTE_OWNER)

        def reply_key(candidate: int) -> bytes:
            return peer.epoch + FourTuple(peer.destination, peer.port, peer.source, candidate).key()

        preferred = self._flows.preferred_port(program.id, sent.key(), sent.source_port)
        visible_port = free_port(preferred, lambda candidate: reply_key(candidate) in remote_hops, self._random)
        flow.peer = peer = replace(peer, source_port=visible_port)
        if peer.host and program.identity is not None:
            peer.party = self._table.policy.access().party_for(peer.host, program.identity)
        hop = self._flows.add_hop(flow, program.id, sent.key(), peer)
        self._flows.add_hop(flow, REMOTE_OWNER, reply_key(visible_port), program, sent.reversed(), any_port=True)
        self._stats.add("conversations")
        return hop

    def is_current(self, peer: RemotePeer) -> bool:
        """Return whether the table still has the peer's instance, at the same relay. Also update `peer.failing`."""
        if not peer.row and not peer.host:
            return not peer.provisional
        version = self._table.version()
        if version != peer.version:
            endpoint: PeerEndpoint | None = None
            if peer.host:
                endpoint = self._table.relay(peer.host)
                rows, _ = self._table.lookup(vip_behind(peer.destination), peer.port, UDP)
                instance = peer.host, program_of(peer.instance)
                peer.failing = any((row.host, row.program) == instance and row.state in FAILING for row in rows)
            elif (row := self._table.service(peer.row)) is not None:
                endpoint, peer.failing = PeerEndpoint(row.real, row.epoch), row.state in FAILING
            if endpoint != (peer.address, peer.epoch):
                return False
            peer.version = version
        return True

    def report_error(self, peer: RemotePeer, reason: Reason) -> None:
        """Tell a remote client that the program on this host did not accept its datagram."""
        if peer.kind == datagram.ANSWER:
            self.relays.send(peer, b"", kind=_KINDS[reason])

    # ---- Datagrams from other hosts ----

    def on_datagram(self, received: Datagram, address: tuple[str, int], now: float) -> None:
        """Handle a verified datagram from another relay: a query, an error, or data for a program."""
        if received.kind == datagram.ASK:
            self._answer_query(received, address)
            return
        key = _key_of(received)
        hop = self._flows.find(REMOTE_OWNER, key, now)
        if received.kind in _REASONS:  # the peer refused one of a program's datagrams
            if hop is not None and hop.rewrite is not None:  # a cached denial has no program to report it to
                hop.to.refuse_earlier(hop.rewrite.reversed(), _REASONS[received.kind])
                self._flows.drop(hop.flow)
            return
        if hop is not None and _has_failed_over(received, hop):
            self._flows.drop(hop.flow)
            hop = None
        if hop is None:
            hop = self._accept_new_port(received, address, key, now)
            if hop is None and received.kind == datagram.DATA:
                hop = self._accept_client(received, address, key, now)
            if hop is None:
                return
        elif isinstance(hop.flow.peer, RemotePeer):
            hop.flow.peer.address = address
        if (rewrite := hop.rewrite) is None:  # a cached denial
            self.relays.send(hop.flow.peer, b"", kind=datagram.DENIED)
            return
        packet = packets.udp(*rewrite, received.payload, received.traffic_class, with_checksum=False)
        if packet is None:  # sent over IPv6, which allows longer datagrams, but received over IPv4
            self._stats.add("udp_too_long")
            return
        self._stats.add("datagrams")
        hop.to.write(packet, packets.deferred_checksum(packet))

    def _accept_client(self, received: Datagram, address: tuple[str, int], key: bytes, now: float) -> Hop | None:
        """Start a remote client's conversation. Return None without a receiver; if denied, a hop without `rewrite`."""
        client = _reply_peer(received, address, datagram.ANSWER)
        program = self._find_server(received)
        if program is Reason.POLICY:  # cache the denial, so that it is not recorded for each datagram
            flow = self._flows.create(REMOTE_OWNER + received.sender.hex(), now, DENIAL_TTL, _MAX_FLOWS_PER_HOST)
            flow.peer = client
            return self._flows.add_hop(flow, REMOTE_OWNER, key, None)
        if isinstance(program, Reason):
            self.relays.send(client, b"", kind=datagram.NOBODY)
            return None
        return self._open_for_client(received, client, program, key, now)

    def resume(self, first: Datagram, address: tuple[str, int], now: float) -> None:
        """Reopen a remote client's conversation after a restart, if policy still allows it. Nothing is sent."""
        key = _key_of(first)
        if key not in self._flows.hops(REMOTE_OWNER) and isinstance(program := self._find_server(first), RelayProgram):
            self._open_for_client(first, _reply_peer(first, address, datagram.ANSWER), program, key, now)

    def _open_for_client(
        self, received: Datagram, client: RemotePeer, program: RelayProgram, key: bytes, now: float
    ) -> Hop:
        """Create the flow of a remote client that may send to `program`, and choose the port that the program sees."""
        source, local_address = packed(received.source), program.local_address(received.destination)
        program_hops, reply_sources = self._flows.hops(program.id), program.reply_sources(local_address)

        def reply_keys(candidate: int) -> list[bytes]:
            return [FourTuple(each, received.port, source, candidate).key() for each in reply_sources]

        def is_in_use(reply_key: bytes) -> bool:
            hop = program_hops.get(reply_key)
            if hop is None or (isinstance(hop.to, RemotePeer) and _is_earlier_epoch(hop.to, client)):
                return False
            # After a restart, a reply sent before the client's next datagram was mistaken for a new conversation.
            return isinstance(hop.to, RelayProgram) or not self._affinity.replied_before(program, reply_key)

        preferred = self._flows.preferred_port(program.id, key, received.source_port)
        visible_port = free_port(preferred, lambda port: any(map(is_in_use, reply_keys(port))), self._random)
        main_key = reply_keys(visible_port)[0]
        client.provisional = self._affinity.pinned(program, main_key) is not None
        if client.provisional and main_key in program_hops:
            self._affinity.release(program_hops[main_key].flow)
        flow = self._flows.create(REMOTE_OWNER + received.sender.hex(), now, limit=_MAX_FLOWS_PER_HOST)
        flow.peer, flow.parties = client, FlowParties(_sender(received), program, received.port)
        delivered = FourTuple(source, visible_port, local_address, received.port)
        hop = self._flows.add_hop(flow, REMOTE_OWNER, key, program, delivered)
        for reply_key in reply_keys(visible_port):
            self._flows.add_hop(flow, program.id, reply_key, client, any_port=not client.provisional)
        self._affinity.pin_replies(flow, program, main_key)
        self._saved.save(flow, BY_REMOTE, program.id, key, visible_port, (header_fields(received), client.address))
        return hop

    def _accept_new_port(self, received: Datagram, address: tuple[str, int], key: bytes, now: float) -> Hop | None:
        """Start a flow for a peer that replies from a new port. Return None if no program here talks to that peer."""
        reply_hop = self._find_reply_hop(received)
        if reply_hop is None or reply_hop.rewrite is None:
            return None
        program, rewrite = reply_hop.to, reply_hop.rewrite
        original: RemotePeer = reply_hop.flow.peer
        row = self._table.service(original.row) if original.row else None
        host = original.host if row is None else row.host
        peer = replace(original, address=address, port=received.source_port, row=b"", host=host, version=0)
        if received.kind == datagram.DATA:  # the sender may be another instance with the same address
            peer.instance = 0
        program_hops = self._flows.hops(program.id)

        def reply_key(candidate: int) -> bytes:
            return rewrite._replace(source_port=candidate).reversed().key()

        visible_port = free_port(received.source_port, lambda port: reply_key(port) in program_hops, self._random)
        flow = self._flows.create(REMOTE_OWNER + received.sender.hex(), now, limit=_MAX_FLOWS_PER_HOST)
        flow.peer, flow.parties = peer, reply_hop.flow.parties
        hop = self._flows.add_hop(flow, REMOTE_OWNER, key, program, rewrite._replace(source_port=visible_port))
        self._flows.add_hop(flow, program.id, reply_key(visible_port), peer)
        return hop

    def _find_reply_hop(self, received: Datagram) -> Hop | None:
        """Return the hop of the sender's replies from its original port, if policy lets it use another port too."""
        reply_hop = self._flows.find_any_port(REMOTE_OWNER, _key_of(received))
        # A reply carries no tags. Policy was checked when the program started the conversation.
        if reply_hop is None or received.kind == datagram.ANSWER:
            return reply_hop
        access = self._table.policy.access()
        verdict = access.verdict(access.party(reply_hop.to.identity), _sender(received), reply_hop.flow.peer.port, UDP)
        return reply_hop if verdict.allowed else None

    def _find_server(self, received: Datagram) -> RelayProgram | Reason:
        """Return the program that receives a client's datagram, or the reason why none does."""
        program = self._programs.get(program_of(received.instance))
        # A gateway may use the IPv4 address of a program with an IPv6 virtual IP; `_check_receiver` verifies that.
        if program is None or not (_is_from_outside(received) or program in self._programs_at(received.destination)):
            return Reason.PORT
        if (refused := self._check_receiver(program, received)) is None:
            return program
        reason, rule = refused
        if reason is Reason.HOST:
            self._stats.add("udp_misdirected")
        elif reason is Reason.POLICY:
            self._record_denial(program, received, rule)
        return reason

    def _check_receiver(self, program: RelayProgram, received: Datagram) -> tuple[Reason, str] | None:
        """Return None if the program may receive it, or else the reason (HOST: misaddressed) and the denying rule."""
        if program.identity is None:
            return Reason.HOST, ""
        row = program.service_row(received.port, received.destination)
        if any(map(is_loopback, (received.source, received.destination))):
            return Reason.HOST, ""  # loopback addresses never leave their host
        if is_v4(received.source) != is_v4(received.destination):
            return Reason.HOST, ""
        if not may_deliver(row, received.source, received.destination, received.port, received.party):
            return Reason.HOST, ""
        local_address = program.local_address(received.destination)
        if not program.has_socket_for(packed(received.source), received.source_port, local_address, received.port):
            return Reason.PORT, ""
        access = self._table.policy.access()
        verdict = access.verdict(_sender(received), access.party(program.identity), received.port, UDP)
        self._outcomes.audit(verdict, _sender(received), 0, row.label, (received.destination, received.port))
        return None if verdict.allowed else (Reason.POLICY, verdict.rule)

    def _record_denial(self, program: RelayProgram, received: Datagram, rule: str) -> None:
        assert program.identity is not None
        client = self._outcomes.named(_sender(received), received.source)
        self._outcomes.denied(client, program.identity.label, (received.destination, received.port), rule)

    def _answer_query(self, received: Datagram, address: tuple[str, int]) -> None:
        """Answer another host's query for a UDP receiver or a TCP listener."""
        asker = _reply_peer(received, address, datagram.TELL)
        if len(received.payload) == TCP_QUERY_SIZE:
            listener = find_listener(self._table, received)
            asker.instance = listener.instance if listener else 0
            self.relays.send(asker, received.payload + bytes([datagram.DATA if listener else datagram.NOBODY]))
            return
        if len(received.payload) != QUERY_NUMBER.size:
            return
        receivers, denials = [], []
        for program in islice(self._programs_at(received.destination), MAX_CANDIDATES):
            match self._check_receiver(program, received):
                case None:
                    receivers.append(program.service_row(received.port, received.destination))
                case (Reason.POLICY, rule):
                    denials.append((program, rule))
        # The lookup removes programs that lost a conflict over the address (`table.claims`).
        rows, _ = self._table.lookup(vip_behind(received.destination), received.port, UDP, more=receivers)
        receivers = balance.usable([row for row in rows if not row.remote and not row.cookie])
        verdict = datagram.NOBODY
        if (reply_hop := self._find_reply_hop(received)) is not None:
            verdict, asker.instance = datagram.DATA, instance_number(reply_hop.to.id)
        elif receivers:
            verdict, asker.instance = datagram.DATA, self._random.choice(receivers).instance
        elif denials:
            verdict, (program, rule) = datagram.DENIED, denials[0]
            self._record_denial(program, received, rule)
        self.relays.send(asker, received.payload + bytes([verdict]))


def _reply_peer(received: Datagram, address: tuple[str, int], kind: int) -> RemotePeer:
    """Return the peer by which datagrams of `kind` go back to the sender."""
    endpoints = received.destination, received.port, received.source, received.source_port
    return RemotePeer(address, received.sender, kind, 0, *endpoints, ())


def _sender(received: Datagram) -> Party:
    return remote_client(received.party, received.source, received.tags, received.destination)


def _is_from_outside(received: Datagram) -> bool:
    return received.party is not None and received.party.outside


def _key_of(received: Datagram) -> bytes:
    """Return the datagram's hop key. It keeps an outside client apart from a program with the same address."""
    origin = b"outside" if _is_from_outside(received) else b""
    ports = struct.pack("!HH", received.source_port, received.port)
    return received.sender + origin + received.source + received.destination + ports


def _has_failed_over(received: Datagram, hop: Hop) -> bool:
    """Return whether the client has failed over from one instance on this host to another."""
    return received.kind == datagram.DATA and hop.to is not None and program_of(received.instance) not in (0, hop.to.id)


def _is_earlier_epoch(old: RemotePeer, new: RemotePeer) -> bool:
    """Return whether `old` is the same client as `new`, but from an earlier epoch of its host's relay."""
    same = (old.address[0], old.destination, old.port) == (new.address[0], new.destination, new.port)
    return same and old.epoch != new.epoch
