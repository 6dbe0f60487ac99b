"""Forwards UDP conversations between programs on different hosts, from relay to relay. Both relays apply policy.

This file serves both the client's host and the server's. A flow is a conversation in the conntrack table. Each of its
hops sends the datagrams with one key (addresses and ports) to `to`, with the addresses of `rewrite`. A row is an entry
of the service table: one instance of a service, whose `real` is the address of its host's relay. An epoch is the random
id of one run of a relay. A datagram between relays is DATA for a server, an ANSWER for a client, an error (NOBODY,
DENIED), or a query for a receiver (ASK), to which TELL is the response.
"""

import struct
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import islice
from math import inf
from random import Random

from appswitch.dns.forward import Stats
from appswitch.linux.sockets import udp_offload
from appswitch.model.address import is_loopback, is_v4
from appswitch.model.containers.engine_tags import has_rules, isolation_reason
from appswitch.model.identity import vip_behind
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import remote_client
from appswitch.model.routing import balance
from appswitch.model.routing.resolve import may_deliver
from appswitch.model.routing.results import Reach
from appswitch.model.service import UDP, PeerEndpoint, Service, instance_number, program_of
from appswitch.model.states import FAILING
from appswitch.peer.header import datagram, scoped_loopback
from appswitch.peer.header.datagram import Datagram
from appswitch.peer.header.scoped_loopback import is_within_vip
from appswitch.relay.other_hosts import socket_queries
from appswitch.relay.other_hosts.host_queries import QUERY_NUMBER, relays_for
from appswitch.relay.other_hosts.listener_queries import ROW_QUERY_SIZE, TCP_QUERY_SIZE, find_listener, lacks_row
from appswitch.relay.other_hosts.peer_relays import PeerRelays, RemotePeer
from appswitch.relay.other_hosts.returned_datagrams import ReturnedDatagrams, error_payload
from appswitch.relay.packets import packets
from appswitch.relay.packets.packets import FourTuple, Packet, Reason, packed
from appswitch.relay.program import RelayProgram
from appswitch.relay.recovery.journal import header_fields
from appswitch.relay.recovery.resumption import BY_REMOTE, SavedFlows
from appswitch.relay.udp.affinity import Affinity
from appswitch.relay.udp.conntrack import FlowParties, FlowTable, Hop, Owner
from appswitch.relay.udp.loopback import Loopback
from appswitch.relay.udp.source_ports import EPHEMERAL_PORTS
from appswitch.table.codec import service_key
from appswitch.table.store import Table
from appswitch.table.telemetry.outcomes import Outcomes, named

#: The owner of the hops for datagrams from other hosts. Their keys begin with the sending relay's epoch.
REMOTE_OWNER = "@"
#: The limit on conversations started by one other host, and the seconds for which a denial is cached. At the limit, the
#: least recently used conversation is dropped (`udp_evicted`).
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
    _loopback: Loopback
    _route_again: Callable[[RelayProgram, Packet], object]
    _returned: ReturnedDatagrams = field(default_factory=ReturnedDatagrams)

    # ---- Datagrams from programs on this host ----

    def begin(self, program: RelayProgram, sent: FourTuple, row: Service, route: Reach, now: float) -> Hop:
        """Start a conversation with the instance `row` on another host. `route` has the addresses that it is to see."""
        identity = program.identity
        assert identity is not None
        source, destination = header_addresses(program, sent, route.source, route.destination)
        endpoints = source, 0, destination, sent.port
        peer = RemotePeer(row.real, row.epoch, datagram.DATA, row.instance, *endpoints, identity.tags, service_key(row))
        peer.version, peer.failing = self._table.version(), row.state in FAILING
        access = self._table.policy.access()
        peer.party = access.party(identity)
        hop = self.open_flow(program, sent, peer, now)
        hop.flow.parties = FlowParties(program, access.party(row), sent.port)
        return hop

    def open_flow(self, program: RelayProgram, sent: FourTuple, peer: RemotePeer, now: float) -> Hop:
        """Create a flow to `peer` with hops in both directions, and choose the source port that the peer sees."""
        flow = self._flows.create(program.id, now)
        flow.within_vip = is_within_vip(peer.source, peer.destination)

        def reply_key(candidate: int) -> bytes:
            return peer.epoch + FourTuple(peer.destination, peer.port, peer.source, candidate).key()

        def is_taken(port: int) -> bool:
            return self._flows.is_taken(REMOTE_OWNER, reply_key(port))

        preferred = reply_key(self._flows.preferred_port(program.id, sent.key(), sent.source_port))
        visible_port = self._flows.source_port((program.id, sent.key()), REMOTE_OWNER, preferred, is_taken, now)
        flow.peer = peer = replace(peer, source_port=visible_port)
        if peer.host and program.identity is not None:
            peer.party = self._table.policy.access().party(program.identity)
        hop = self._flows.add_hop(flow, program.id, sent.key(), peer)
        self._flows.add_reply_hop(flow, REMOTE_OWNER, reply_key(visible_port), program, sent.reversed(), any_port=True)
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
            if endpoint != (peer.address, peer.epoch) or (peer.is_superseded and peer.is_superseded()):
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
        if received.kind == datagram.ASK and received.payload.startswith(socket_queries.MARKER):
            self._report_open_sockets(received, address)
            return
        if received.kind == datagram.ASK:
            self._answer_query(received, address)
            return
        key = _key_of(received)
        hop = self._flows.find(REMOTE_OWNER, key, now)
        if received.kind in _REASONS:  # the peer refused one of a program's datagrams
            self._on_error(received, key, hop, now)
            return
        if hop is not None and (_has_failed_over(received, hop) or (hop.flow.within_vip and hop.has_lost_receiver())):
            self._flows.drop(hop.flow)
            hop = None
        if hop is None and received.kind == datagram.ANSWER and self._flows.is_resting(REMOTE_OWNER, key, now):
            self._stats.add("udp_late")
            return
        if hop is None:
            hop = self._accept_new_port(received, address, key, now)
            if hop is None and received.kind == datagram.DATA:
                hop = self._accept_client(received, address, key, now)
            elif hop is None and self._may_be_bound_again(received):
                self._send_back(received, address)
            if hop is None:
                return
        elif isinstance(hop.flow.peer, RemotePeer):
            hop.flow.peer.address = address
        if hop.rewrite is None:  # a cached denial
            self.relays.send(hop.flow.peer, b"", kind=datagram.DENIED)
        else:
            self._deliver(hop, (received.payload,), received.traffic_class)

    def on_batch(self, first: Datagram, payloads: list[bytes], address: tuple[str, int], now: float) -> bool:
        """Deliver datagrams that have the header of `first`. Return False if each needs `on_datagram` instead."""
        if (hop := self.established_hop(first, address)) is None:
            return False
        hop.flow.last_seen = now
        for batch in udp_offload.group(payloads, hop.to.max_segment):
            self._deliver(hop, batch, first.traffic_class)
        return True

    def established_hop(self, received: Datagram, address: tuple[str, int]) -> Hop | None:
        """Return the hop of DATA or an ANSWER, if `on_datagram` would only deliver it."""
        hop = self._flows.hops(REMOTE_OWNER).get(_key_of(received))
        if hop is None or hop.rewrite is None or hop.flow.peer.address != address:
            return None
        return None if _has_failed_over(received, hop) or hop.has_lost_receiver() else hop

    def _deliver(self, hop: Hop, batch: Sequence[bytes], traffic_class: int) -> None:
        assert hop.rewrite is not None
        packet = packets.udp(*hop.rewrite, b"".join(batch), traffic_class, with_checksum=False)
        if packet is None:  # sent over IPv6, which allows longer datagrams, but received over IPv4
            self._stats.add("udp_too_long")
            return
        self._stats.add("datagrams", len(batch))
        hop.to.write(packet, packets.deferred_checksum(packet, len(batch[0]) if len(batch) > 1 else 0))

    def _on_error(self, error: Datagram, key: bytes, hop: Hop | None, now: float) -> None:
        """End the conversation of a refused datagram. Route that again if it came back, or else tell its sender."""
        returned = self._returned.recover(error, key, hop, now)
        if hop is not None and hop.rewrite is not None:  # a cached denial has no program to report it to
            self._flows.drop(hop.flow)
            if returned is None:
                hop.to.refuse_earlier(hop.rewrite.reversed(), _REASONS[error.kind])
        if returned is not None:
            program, packet = returned
            if self._programs.get(program.id) is program:
                self._route_again(program, packet)

    def _may_be_bound_again(self, reply: Datagram) -> bool:
        """Return whether another socket may have the port for which a reply without a conversation is meant."""
        if self._flows.previous_ports:  # its conversation may be about to be reopened
            return False
        if is_within_vip(reply.source, reply.destination):
            return True
        return reply.port not in EPHEMERAL_PORTS and self._table.names_of(vip_behind(reply.source)) is not None

    def _send_back(self, received: Datagram, address: tuple[str, int]) -> None:
        sender = _reply_peer(received, address, datagram.NOBODY)
        self.relays.send(sender, b"" if _is_from_outside(received) else error_payload(received), received.traffic_class)

    def _accept_client(self, received: Datagram, address: tuple[str, int], key: bytes, now: float) -> Hop | None:
        """Start a remote client's conversation. Return None without a receiver; if denied, a hop without `rewrite`."""
        client = _reply_peer(received, address, datagram.ANSWER)
        program = self._find_server(received)
        if program is Reason.POLICY:  # cache the denial, so that it is not recorded for each datagram
            flow = self._flows.create(REMOTE_OWNER + received.sender.hex(), now, DENIAL_TTL, _MAX_FLOWS_PER_HOST)
            flow.peer = client
            return self._flows.add_hop(flow, REMOTE_OWNER, key, None)
        if isinstance(program, Reason):
            self._send_back(received, address)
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
        visible = _as_seen_by(program, received)
        assert visible is not None
        source = packed(visible.source)
        local_address = program.local_address(visible.destination)
        program_hops = self._flows.hops(program.id)
        within_vip = _is_from_own_vip(received)
        reply_sources = (local_address,) if within_vip else program.reply_sources(local_address)
        if within_vip and program.has_address(source):  # the client's claim to the virtual IP may still be on its way
            self._loopback.divert(program, source)

        def reply_keys(candidate: int) -> list[bytes]:
            return [FourTuple(each, received.port, source, candidate).key() for each in reply_sources]

        def is_in_use(reply_key: bytes) -> bool:
            if within_vip and program.keeps(FourTuple.of_key(reply_key)):
                return True
            hop = program_hops.get(reply_key)
            if hop is None or hop.has_lost_receiver():
                return False
            peer = hop.to if isinstance(hop.to, RemotePeer) else None
            if peer and (_is_earlier_epoch(peer, client) or (within_vip and not self.is_current(peer))):
                return False
            # After a restart, a reply sent before the client's next datagram was mistaken for a new conversation.
            return isinstance(hop.to, RelayProgram) or not self._affinity.replied_before(program, reply_key)

        def is_taken(port: int) -> bool:
            return any(map(is_in_use, reply_keys(port)))

        preferred = reply_keys(self._flows.preferred_port(program.id, key, received.source_port))[0]
        visible_port = self._flows.source_port((REMOTE_OWNER, key), program.id, preferred, is_taken, now)
        main_key = reply_keys(visible_port)[0]
        client.provisional = self._affinity.pinned(program, main_key) is not None
        if client.provisional and main_key in program_hops:
            self._affinity.release(program_hops[main_key].flow)
        flow = self._flows.create(REMOTE_OWNER + received.sender.hex(), now, limit=_MAX_FLOWS_PER_HOST)
        flow.peer, flow.parties = client, FlowParties(_sender(visible, program), program, received.port)
        flow.within_vip = within_vip
        if _is_from_outside(received):
            flow.unconfirmed_at = inf
        if within_vip and not client.provisional:  # so that the client's port is free again once its host has failed
            relays, _ = relays_for(self._table, program.caller.identity.vip)
            client.host = next((host for host, relay in relays.items() if relay == (client.address, client.epoch)), "")
        delivered = FourTuple(source, visible_port, local_address, received.port)
        hop = self._flows.add_hop(flow, REMOTE_OWNER, key, program, delivered)
        for reply_key in reply_keys(visible_port):
            self._flows.add_reply_hop(flow, program.id, reply_key, client, any_port=not client.provisional)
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
        peer.is_superseded = None
        if received.kind == datagram.DATA:  # the sender may be another instance with the same address
            peer.instance = 0

        def reply(port: int) -> FourTuple:
            return rewrite._replace(source_port=port).reversed()

        def is_taken(port: int) -> bool:
            return self._flows.is_taken(program.id, reply(port).key()) or program.keeps(reply(port))

        preferred = reply(received.source_port).key()
        visible_port = self._flows.source_port((REMOTE_OWNER, key), program.id, preferred, is_taken, now)
        flow = self._flows.create(REMOTE_OWNER + received.sender.hex(), now, limit=_MAX_FLOWS_PER_HOST)
        flow.peer, flow.parties = peer, reply_hop.flow.parties
        flow.within_vip = reply_hop.flow.within_vip
        hop = self._flows.add_hop(flow, REMOTE_OWNER, key, program, rewrite._replace(source_port=visible_port))
        self._flows.add_reply_hop(flow, program.id, reply(visible_port).key(), peer)
        return hop

    def _find_reply_hop(self, received: Datagram) -> Hop | None:
        """Return the hop of the sender's replies from its original port, if policy lets it use another port too."""
        reply_hop = self._flows.find_any_port(REMOTE_OWNER, _key_of(received))
        if reply_hop is None or reply_hop.rewrite is None:
            return None
        program: RelayProgram = reply_hop.to
        if program_of(received.instance) not in (0, program.id):
            return None  # it is meant for another instance
        if not program.has_socket_for(*reply_hop.rewrite._replace(source_port=received.source_port)):
            return None
        # A reply carries no tags. Policy was checked when the program started the conversation.
        if received.kind == datagram.ANSWER:
            return reply_hop
        if received.party is None:
            return None
        sender = _sender(_as_seen_by(program, received) or received, program)
        access = self._table.policy.access()
        verdict = access.verdict(access.party(reply_hop.to.identity), sender, reply_hop.flow.peer.port, UDP)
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
        if program.identity is None or received.party is None or (visible := _as_seen_by(program, received)) is None:
            return Reason.HOST, ""
        source = visible.source
        destination = visible.destination
        if is_v4(source) != is_v4(destination):
            return Reason.HOST, ""
        row = program.service_row(received.port, destination)
        if _is_from_own_vip(received):
            if not _shares_addresses(program, visible):
                return Reason.PORT, ""
        elif not may_deliver(row, source, destination, received.port, received.party):
            return Reason.HOST, ""
        local_address = program.local_address(destination)
        if not program.has_socket_for(packed(source), received.source_port, local_address, received.port):
            return Reason.PORT, ""
        access = self._table.policy.access()
        sender = _sender(visible, program)
        verdict = access.verdict(sender, access.party(program.identity), received.port, UDP)
        self._outcomes.audit(verdict, sender, 0, row.label, (destination, received.port))
        return None if verdict.allowed else (Reason.POLICY, verdict.rule)

    def _record_denial(self, program: RelayProgram, received: Datagram, rule: str) -> None:
        assert program.identity is not None
        visible = _as_seen_by(program, received) or received
        client = named(_sender(visible, program), visible.source)
        self._outcomes.denied(client, program.identity.label, (visible.destination, received.port), rule)

    def _report_open_sockets(self, query: Datagram, address: tuple[str, int]) -> None:
        """Tell another host which of its own conversations with this one still lead to a socket."""
        if self._flows.previous_ports:  # some are not reopened yet, and the query will be repeated
            return

        def is_open(endpoints: bytes) -> bool:
            hop = self._flows.hops(REMOTE_OWNER).get(query.sender + endpoints)
            return hop is not None and hop.rewrite is not None and hop.to.has_socket_for(*hop.rewrite)

        if (payload := socket_queries.answer(query.payload, is_open)) is None:
            self._stats.add("udp_malformed")
        else:
            self.relays.send(_reply_peer(query, address, datagram.TELL), payload)

    def _answer_query(self, received: Datagram, address: tuple[str, int]) -> None:
        """Answer another host's query for a UDP receiver or a TCP listener."""
        asker = _reply_peer(received, address, datagram.TELL)
        if len(received.payload) == TCP_QUERY_SIZE:
            listener = find_listener(self._table, received)
            asker.instance = listener.instance if listener else 0
            self.relays.send(asker, received.payload + bytes([datagram.DATA if listener else datagram.NOBODY]))
            return
        if len(received.payload) == ROW_QUERY_SIZE:
            is_lacking = lacks_row(self._table, received)
            self.relays.send(asker, received.payload + bytes([datagram.DATA if is_lacking else datagram.NOBODY]))
            return
        if len(received.payload) != QUERY_NUMBER.size:
            return
        receivers, denials = [], []
        for program in islice(self._programs_at(received.destination), MAX_CANDIDATES):
            if program_of(received.instance) not in (0, program.id):
                continue
            match self._check_receiver(program, received):
                case None:
                    receivers.append(program.service_row(received.port, received.destination))
                case (Reason.POLICY, rule):
                    denials.append((program, rule))
        if receivers:  # the lookup removes programs that lost a conflict over the address (`table.claims`)
            rows, _ = self._table.lookup(receivers[0].vip, received.port, UDP, more=receivers)
            receivers = [row for row in rows if not row.remote and not row.cookie]
            # A drained application still reaches itself.
            receivers = balance.usable(receivers) or (receivers if _is_from_own_vip(received) else [])
        verdict = datagram.NOBODY
        if (reply_hop := self._find_reply_hop(received)) is not None:
            verdict, asker.instance = datagram.DATA, instance_number(reply_hop.to.id)
        elif receivers:
            verdict, asker.instance = datagram.DATA, self._random.choice(receivers).instance
        elif denials:
            verdict, (program, rule) = datagram.DENIED, denials[0]
            self._record_denial(program, received, rule)
        self.relays.send(asker, received.payload + bytes([verdict]))


def header_addresses(program: RelayProgram, sent: FourTuple, source: bytes, destination: bytes) -> tuple[bytes, bytes]:
    """Return the addresses for the headers of a program's conversation, given those that its route has."""
    assert program.identity is not None
    vip = program.identity.vip
    return scoped_loopback.encode(program.visible_source(sent, source), vip), scoped_loopback.encode(destination, vip)


def _reply_peer(received: Datagram, address: tuple[str, int], kind: int) -> RemotePeer:
    """Return the peer by which datagrams of `kind` go back to the sender."""
    endpoints = received.destination, received.port, received.source, received.source_port
    return RemotePeer(address, received.sender, kind, 0, *endpoints, ())


def _as_seen_by(program: RelayProgram, received: Datagram) -> Datagram | None:
    """Return a datagram with plain loopback addresses, or None if it has some that are not this program's."""
    assert program.identity is not None
    source = scoped_loopback.decode(received.source, program.identity.vip)
    destination = scoped_loopback.decode(received.destination, program.identity.vip)
    if (source, destination) == (received.source, received.destination):
        return received
    if source is None or destination is None or _is_from_outside(received):
        return None
    return received._replace(source=source, destination=destination)


def _shares_addresses(program: RelayProgram, visible: Datagram) -> bool:
    """Return whether both addresses of a datagram are ones that the program shares with the sender."""
    identity = program.identity
    assert identity is not None
    for address in (visible.source, visible.destination):
        if program.keeps_private(address) if is_loopback(address) else vip_behind(address) != identity.vip:
            return False
    # For a port in the table, the sender's host has checked the networks of containers.
    if visible.kind == datagram.ASK and isolation_reason(visible.tags, identity.tags) is not None:
        return False
    return identity.named and not has_rules(visible.tags, identity.tags)


def _sender(visible: Datagram, receiver: RelayProgram) -> Party:
    assert receiver.identity is not None
    assert visible.party is not None
    return remote_client(visible.party, visible.source, receiver.identity.vip)


def _is_from_own_vip(received: Datagram) -> bool:
    return is_within_vip(received.source, received.destination) and not _is_from_outside(received)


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
