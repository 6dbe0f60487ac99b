"""Routes the UDP datagrams that programs send: once per conversation, with the result kept in `conntrack.py`.

No UDP call is intercepted: what programs send arrives here as packets from their devices. A conversation (flow) leads
to a program on this host, to another host's relay, or outside, and this file hands it to the module for that case.

A hop is one direction of a flow, and `hop.to` its target. A row is an entry of the service table: one instance of a
service. A pin is the saved choice of an instance. An epoch is the random id of one run of a relay or gateway process.
An engine namespace is the network namespace that an engine such as Docker made for a container.
"""

from __future__ import annotations

import errno
import random
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from typing import Any

from appswitch.dns.forward import Stats
from appswitch.features.containers.relay.engine_conversations import EngineConversations
from appswitch.features.containers.relay.engine_ports import EnginePeer, EnginePorts
from appswitch.features.containers.relay.multicast import Multicast
from appswitch.features.containers.relay.neighbours import Neighbours
from appswitch.header.datagram import ANSWER, DATA, DENIED, TELL, Datagram
from appswitch.header.scoped_loopback import SCOPE_SIZE, is_scoped, scope_of
from appswitch.linux.events.event_loop import EventLoop
from appswitch.model.address import is_link_local
from appswitch.model.cluster.gateway import RESOLVER
from appswitch.model.cluster.node import LocalNode
from appswitch.model.containers import detours, engine_tags
from appswitch.model.identity import Tags, vip_behind
from appswitch.model.policy.party import Party, outsider
from appswitch.model.routing import balance
from appswitch.model.routing.balance import must_leave, undrained
from appswitch.model.routing.redirect import ToHost
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.model.routing.results import ByGateway, Deny, GoOutside, Reach, Refuse
from appswitch.model.service import UDP, program_of
from appswitch.model.states import CHECK, FAILING
from appswitch.model.telemetry.flow import NO_LISTENER
from appswitch.relay.egress.conversations import EgressConversations, OutsidePeer
from appswitch.relay.egress.gateways import DatagramGateways
from appswitch.relay.offload.offload import Offload
from appswitch.relay.other_hosts.host_queries import HostAnswer, RelayQueries
from appswitch.relay.other_hosts.listener_queries import ListenerQueries
from appswitch.relay.other_hosts.peer_relays import PeerRelays, RemotePeer
from appswitch.relay.other_hosts.receiver_queries import ReceiverQueries, ReceiverQuery
from appswitch.relay.other_hosts.remote_conversations import (
    DENIAL_TTL,
    MAX_CANDIDATES,
    RemoteConversations,
    header_addresses,
)
from appswitch.relay.packets import packets
from appswitch.relay.packets.packets import FourTuple, Packet, Reason
from appswitch.relay.packets.readdress import parse_icmp_error, rewrite
from appswitch.relay.program import RelayProgram
from appswitch.relay.recovery.journal import first_datagram
from appswitch.relay.recovery.kept_sockets import KeptSockets
from appswitch.relay.recovery.resumption import BY_ENGINE, BY_PROGRAM, BY_REMOTE, SavedFlows
from appswitch.relay.udp import policy_changes
from appswitch.relay.udp.affinity import Affinity, PinnedInstance
from appswitch.relay.udp.bound_ports import BoundPorts
from appswitch.relay.udp.conntrack import FlowParties, FlowTable, Hop, Key, Owner, UdpFlow
from appswitch.relay.udp.fast_path import FastPath
from appswitch.relay.udp.local import LocalConversations
from appswitch.relay.udp.loopback import Loopback
from appswitch.relay.udp.receivers import Destination, Receivers
from appswitch.relay.udp.recording import ConversationRecorder
from appswitch.relay.udp.repeats import Repeats
from appswitch.relay.udp.route_cache import CachedRoute, RouteCache
from appswitch.table.changes import SHARED_CLAIMS
from appswitch.table.cluster import gateways, records
from appswitch.table.containers import engine_namespaces
from appswitch.table.policy import CUT
from appswitch.table.routes import Routes
from appswitch.table.store import Table
from appswitch.table.telemetry.outcomes import Outcomes

_MAX_ROUND_ROBINS = 65536  # ports of services whose round-robin position is remembered


class UdpRouter:
    """The relay's UDP side: owns the flow table and all that uses it."""

    def __init__(
        self,
        loop: EventLoop,
        table: Table,
        stats: Stats,
        kept: KeptSockets,
        virtual_range: str,
        run_dir: str,
        owner_for: Callable[[int], RelayProgram | None],
    ) -> None:
        """`owner_for` returns the attached program in the network namespace of the program with an id."""
        self._loop, self._table, self._stats, self._kept = loop, table, stats, kept
        self._programs: dict[Owner, RelayProgram] = {}
        self._by_vip: dict[bytes, list[RelayProgram]] = {}
        self._vips_by_scope: dict[bytes, bytes] = {}
        #: By program id. A program whose datagrams are not forwarded has none.
        self.fast_paths: dict[int, FastPath] = {}
        self._round_robin: dict[tuple[bytes, int], int] = {}
        self._random = random.Random()

        self._watchers = ExitStack()
        self._watch(CUT, lambda: policy_changes.drop_forbidden(table, self._flows, self._routes.names))
        self._watch(CHECK, lambda: self._update_health(*self._programs.values()))
        self._watch(SHARED_CLAIMS, lambda: self._loopback.on_claims_change())
        self._watch(engine_namespaces.KIND, lambda: self._engine_namespaces.update_all())
        for kind in (gateways.GATEWAY, gateways.FAILOVER, records.DRAINED):
            self._watch(kind, self._on_gateways_change)

        self.outcomes = outcomes = Outcomes(table, stats.add)
        self._recorder = ConversationRecorder(table, outcomes)
        self.offload = Offload(loop, stats)
        self.affinity = Affinity(run_dir)
        self.saved = saved = SavedFlows(loop, run_dir)
        self._flows = flows = FlowTable(
            lambda to: self._egress.on_hop_removed(to),
            last_seen=self.offload.last_seen,
            on_drop=self._on_flow_dropped,
            is_open=self._is_open,
        )
        self._egress = EgressConversations(loop, flows, stats, kept, self._is_open)
        self._relays = relays = PeerRelays(loop, table, stats, kept, self._on_remote_datagram, self._publish_endpoint)
        self.gateways = DatagramGateways(table, relays)
        self._routes = routes = Routes(table, virtual_range, self.gateways.all)
        self._route_cache = RouteCache(table, routes)
        self.neighbours = Neighbours(table, routes, outcomes)
        last_query = time.monotonic_ns()  # above the previous process's, whose answers may still arrive
        self._host_queries = RelayQueries(loop, relays, table, stats, last_query)
        self._listener_queries = ListenerQueries(self._host_queries, table)
        self._receiver_queries = ReceiverQueries(self._host_queries, table, self._on_query_result)
        self.has_backlog = self._receiver_queries.has_backlog
        self._receivers = Receivers(table, self._by_vip)
        self._loopback = loopback = Loopback(loop, table, self._by_vip)
        self._engine_ports = EnginePorts(
            loop, table, outcomes, flows, routes.virtual, kept, saved, self._egress.release
        )
        self._bound_ports = BoundPorts(
            loop,
            table,
            run_dir,
            relays,
            flows,
            self._listener_queries.ask,
            self._engine_ports.reconcile,
            self._engine_ports.add,
            owner_for,
        )
        self.multicast = Multicast(routes, self._recorder, self._bound_ports, self._engine_ports)
        self._local = LocalConversations(flows, loopback, self.offload, stats, self._random)
        self._repeats = Repeats(
            self._route_cache, flows, self._receiver_queries, self.affinity, saved, self.offload, outcomes, stats
        )
        self._engine_namespaces = EngineConversations(
            table,
            flows,
            self._local,
            routes,
            self._route_cache,
            outcomes,
            self._recorder,
            self._leave_or_refuse,
            self._reopen_ports,
        )
        self._remote = RemoteConversations(
            flows,
            relays,
            table,
            stats,
            outcomes,
            self._programs,
            self._programs_at,
            self._random,
            self.affinity,
            saved,
            loopback,
            self.forward,
        )

    def _watch(self, kind: str, on_change: Callable[[], None]) -> None:
        """Call `on_change` whenever the service table's records of this kind change, until `close`."""
        watcher = self._table.records.watch(kind)

        def on_readable() -> None:
            watcher.clear()
            on_change()

        self._watchers.callback(watcher.close)
        self._watchers.callback(self._loop.on_readable(watcher.fd, on_readable))

    def _reopen_ports(self, program: RelayProgram) -> None:
        self._engine_ports.reopen(program)
        self._bound_ports.on_retag(program)

    def _programs_at(self, address: bytes) -> list[RelayProgram]:
        """Return the programs that have an address, which may be a scoped loopback address of a header."""
        vip = self._vips_by_scope.get(address[:SCOPE_SIZE], b"") if is_scoped(address) else vip_behind(address)
        return self._by_vip.get(vip, [])

    def _on_flow_dropped(self, flow: UdpFlow) -> None:
        self.offload.forget(flow)
        self.affinity.forget(flow)
        self.saved.forget(flow)

    def _on_remote_datagram(self, received: Datagram, address: tuple[str, int]) -> None:
        if received.kind == ANSWER and received.source == RESOLVER:
            self.gateways.on_dns_answer(received)
        elif received.kind != TELL:  # TELL is the answer to one of this relay's queries
            self._remote.on_datagram(received, address, time.monotonic())
        else:
            self._host_queries.on_answer(received)

    def _on_gateways_change(self) -> None:
        """Drop the conversations whose egress gateway is gone or has been replaced."""
        self.gateways.reload()
        for program in [program for program in self._programs.values() if program.by_gateway]:
            hops = self._flows.hops(program.id).values()
            for flow in {hop.flow for hop in hops if isinstance(hop.to, RemotePeer) and hop.to.is_egress_gateway}:
                if self.gateways.is_stale(program.id, flow.peer.destination, flow.peer.epoch):
                    self._flows.drop(flow)

    def _update_health(self, *programs: RelayProgram) -> None:
        """Copy the results of health checks from the table to the programs."""
        for program in programs:
            check = self._table.marks.of(program.id).get(CHECK)
            failing = check is not None and check.state in FAILING
            if failing != program.failing:
                program.failing = failing
                self.offload.on_health_change(program, self._flows.hops(program.id).values())

    def join(self, node: LocalNode) -> None:
        """Apply this host's cluster settings. Call this at the start and whenever they change."""
        self._relays.join(node)
        self._publish_endpoint()

    def _publish_endpoint(self) -> None:
        self._bound_ports.on_endpoint_change()
        if self._table.relay("") != self._relays.endpoint:  # "" means this host
            self._table.set_relay("", self._relays.endpoint)

    def attach(self, program: RelayProgram, predecessor: RelayProgram | None = None) -> None:
        """Route a program's datagrams. `predecessor` has just exited, and had the same network namespace."""
        if predecessor is not None:
            program.explicit_cookies = predecessor.explicit_cookies
            self.withdraw_ports(predecessor)
        if program.identity is not None:
            self._programs[program.id] = program
            self._by_vip.setdefault(program.identity.vip, []).append(program)
            self._vips_by_scope[scope_of(program.identity.vip)] = program.identity.vip
            self._route_cache.clear()
            self.fast_paths[program.id] = FastPath(
                program, self._flows.hops(program.id), self._remote, self._repeats, self._stats, self.offload.on_packet
            )
            self._engine_namespaces.attach(program)
            self._loopback.attach(program)
            self._bound_ports.attach(program)
            self.multicast.update_groups(program)
            self.offload.attach(program)
            self._update_health(program)

    def withdraw_ports(self, program: RelayProgram) -> None:
        """Delete the rows of a program whose namespace is served as another, which lists the same ports."""
        if rows := self._table.services(program.id, UDP):
            with suppress(OSError):  # the disk is full; they are deleted with the program
                self._table.delete_services(rows)

    def retag(self, program: RelayProgram, tags: Tags) -> None:
        if program.identity is not None:
            changed = {key for key, _ in set(tags) ^ set(program.identity.tags)}
            program.identity = replace(program.identity, tags=tags)
            self._route_cache.clear()
            self._bound_ports.on_retag(program)
            policy_changes.retag(self._flows, program, tags)
            if changed & {engine_tags.NETWORK, engine_tags.ACCESS}:
                policy_changes.drop_isolated(self._table, self._flows, program)

    def detach(self, program: RelayProgram) -> None:
        """Drop all state of a program that has ended. Call this before its descriptors are closed."""
        self._bound_ports.detach(program)
        self._engine_ports.reconcile(program, ())
        self.multicast.detach(program)
        self._loopback.detach(program)
        self._engine_namespaces.detach(program)
        self._route_cache.clear()
        self.fast_paths.pop(program.id, None)
        self._programs.pop(program.id, None)
        self._flows.remove_owner(program.id)
        self.offload.detach(program)
        if program.identity is not None:
            siblings = self._by_vip.get(program.identity.vip, [])
            if program in siblings:
                siblings.remove(program)
            if not siblings:
                self._by_vip.pop(program.identity.vip, None)
                self._vips_by_scope.pop(scope_of(program.identity.vip), None)

    def close(self) -> None:
        self._egress.close()
        self._watchers.close()
        self._bound_ports.close()
        self._relays.close()
        self.offload.close()

    # ---- Conversations of the previous relay process ----

    def resume(self) -> None:
        """Reopen the previous process's conversations. Call this once, when its programs are attached."""
        self.saved.resume(self._flows, self._reopen, self._kept.close_unclaimed)

    def _reopen(self, origin: bytes, program_id: int, details: Any) -> None:
        if (program := self._programs.get(program_id)) is None:
            return
        if origin == BY_REMOTE:
            self._remote.resume(first_datagram(details[0]), details[1], time.monotonic())
        elif origin == BY_ENGINE:
            self._engine_ports.resume(program, *details[:3])
        elif origin == BY_PROGRAM:
            key, names = (details, ()) if isinstance(details, bytes) else details
            packet = packets.datagram_packet(FourTuple.of_key(key))
            if packet and key not in self._flows.hops(program.id) and self._is_open(program.id, key):
                self._begin(program, replace(packet, is_resumed=True), key, time.monotonic(), tuple(names))

    def _save(self, program: RelayProgram, key: bytes, hop: Hop) -> None:
        """Save a conversation for the next relay process, if this program has begun it and was not denied."""
        to = hop.to
        if hop.flow.owner != program.id or hop.flow.saved_as or isinstance(to, Reason):
            return
        if isinstance(to, OutsidePeer):
            port = to.egress_socket.host_port
        elif isinstance(to, RemotePeer):
            port = to.source_port
        else:
            port = hop.rewrite.source_port if hop.rewrite else 0
        # The DNS names that have allowed it are saved too, as their grants may be evicted while it is open.
        server = hop.flow.parties and hop.flow.parties.server
        names = server.domains if isinstance(server, Party) else ()
        self.saved.save(hop.flow, BY_PROGRAM, program.id, key, port, (key, names) if names else key)

    # ---- Packets from programs ----

    def forward(self, program: RelayProgram, packet: Packet) -> bool:
        """Forward a program's UDP packet, or refuse it. Return True if it had to be routed, which is costly."""
        now = time.monotonic()
        if (key := packets.key(packet)) is None:
            return False
        hop = self._flows.find(program.id, key, now)
        if hop is not None and not self._is_current(program, packet, key, hop):
            self.affinity.release(hop.flow)
            self._flows.drop(hop.flow)
            hop = None
        is_new = hop is None
        if hop is None:
            hop = self._begin(program, packet, key, now)
        if hop is not None:
            self._send(program, packet, hop, now)
        return is_new

    def _is_current(self, program: RelayProgram, packet: Packet, key: bytes, hop: Hop) -> bool:
        """Return False if the conversation must be routed again: its instance is gone, restarted or failing."""
        to, identity = hop.to, program.identity
        if isinstance(to, RemotePeer) and not self._remote.is_current(to):
            return False
        if hop.flow.is_superseded is not None and isinstance(to, RelayProgram) and hop.flow.is_superseded():
            return False
        if hop.flow.within_vip:  # an application reaches its own instances whatever their health
            return not hop.has_lost_receiver()
        if hop.flow.parties and isinstance(server := hop.flow.parties.server, Party) and server.outside:
            if hop.flow.checked_version == (version := self._table.version()):
                return True
            hop.flow.checked_version = version
            if self._receivers.has_named_receiver(program, packet.four_tuple):
                return False
            address = packets.table_form(packet.destination)  # which may have been claimed or reserved since
            return self._table.names_of(address) is None and self._table.reservations.at(address) is None
        is_failing = isinstance(to, RelayProgram | RemotePeer) and to.failing
        if not is_failing or hop.flow.checked_version == self._table.version():
            return True
        # The instance fails its health check. Leave it if a better one can take over.
        assert identity is not None
        hop.flow.checked_version = self._table.version()
        sent = packet.four_tuple
        pinned = self.affinity.pinned(program, key)
        target = self._receivers.destination(program, sent)
        if pinned is None or target.vip == identity.vip:
            return True
        rows, known = self._receivers.instances(
            program, sent.port, target, self._receivers.local(program, sent, target)
        )
        lookup = self._routes.lookup(program.caller, target.address, sent.port, UDP, rows, known=known)
        decision = self._routes.decide(program.caller, lookup)
        others = decision.instances if isinstance(decision, Reach) else ()
        return not any(must_leave(row, others) for row in rows if pinned.owns(row))

    def _send(self, program: RelayProgram, packet: Packet, hop: Hop, now: float) -> None:
        """Send a packet along its hop."""
        to = hop.to
        if isinstance(to, RelayProgram):
            self._stats.add("datagrams", len(packet.payloads) or 1)
            new = hop.rewrite
            to.write(packet.raw if new is None or new == packet.four_tuple else rewrite(packet, new), packet.offload)
        elif isinstance(to, Reason):  # a cached denial
            program.refuse(packet, to)
        elif isinstance(to, RemotePeer):
            for payload in packet.payloads:
                self._relays.send(to, payload, packets.traffic_class(packet))
        elif isinstance(to, EnginePeer):
            to.send(packet.payloads)
        else:
            self._egress.send(program, packet, hop, now)

    def _is_open(self, owner: Owner, key: Key) -> bool:
        """Return whether the program still has a socket that could have sent datagrams with this key."""
        program = self._programs.get(owner)
        source, source_port, destination, port = FourTuple.of_key(key)
        return program is None or program.has_socket_for(destination, port, source, source_port)

    # ---- Routing new conversations ----

    def _begin(
        self, program: RelayProgram, packet: Packet, key: bytes, now: float, names: tuple[str, ...] = ()
    ) -> Hop | None:
        if (hop := self._route(program, packet, key, now, names)) is not None:
            self._save(program, key, hop)
        return hop

    def _route(
        self, program: RelayProgram, packet: Packet, key: bytes, now: float, names: tuple[str, ...]
    ) -> Hop | None:
        """Route a new conversation. Return None if the datagram was refused, or waits for another host's answer."""
        identity = program.identity
        assert identity is not None
        if self._receiver_queries.queue_if_pending(program, key, packet):
            return None
        sent, pinned = packet.four_tuple, None
        if self.affinity.has_idle_pins():  # only these can match a datagram that has no conversation
            if (pinned := self.affinity.pinned(program, key)) is None:
                if (hop := self._resume_for_client(program, sent, now)) is not None:
                    return hop
            elif pinned.is_local and pinned.program not in self._programs and self._table.program(pinned.program):
                return None  # this relay has just started and the instance is not attached yet: drop the datagram
        self._recorder.begin()
        self._route_cache.refresh()
        destination, port = packets.table_form(sent.destination), sent.port
        to = self._receivers.destination(program, sent)
        # The datagram may be a server's reply from a new port.
        reply_hop = None if pinned or packet.was_refused else self._flows.find_any_port(program.id, key)
        if reply_hop is not None and to.redirect is None and not program.keeps(sent):
            if isinstance(reply_hop.to, RelayProgram):
                delivered = (reply_hop.rewrite or sent)._replace(source_port=sent.source_port)
                if reply_hop.flow.at_engine_address or reply_hop.to.has_socket_for(*delivered):
                    return self._local.begin_reply(program, sent, reply_hop, now)
            elif is_link_local(to.vip):
                return self._remote.open_flow(program, sent, reply_hop.to, now)
            # Ask the peer's host first, so that a peer with its own address is reached through older versions too.
            elif self._ask(program, packet, to, reply_hop.to.epoch):
                return None
        # Whether conversations from other ports take the same route.
        is_shared = not (pinned or names or packet.was_refused or to.redirect)
        if (route := self._find_route(program, packet, to, pinned, is_shared=is_shared)) is None:
            return None
        if route.lookup.target is not None:  # an address that a container engine assigned
            return self._engine_namespaces.begin(program, packet, route.lookup, now)
        if route.detour:
            target, address = route.detour[sent.source_port % len(route.detour)]  # the same one after a restart
            if detours.applies(self._table.engine_namespaces.of(program.container), target):
                return self._engine_namespaces.begin_detour(program, packet, target, address, now)
            rows = [row for row in route.lookup.rows if self._table.engine_namespaces.owns(target, row)]
            route, is_shared = CachedRoute(route.lookup._replace(rows=rows), []), False
        if names:
            route = CachedRoute(route.lookup._replace(names=names), [])
        decision = route.decision or self._route_cache.decide(program.caller, route)
        if type(decision) is not Reach:
            self.outcomes.audit_decision(decision, program.id, (destination, port))
        if isinstance(decision, Reach):  # the instances that the program may use
            instances = decision.instances
            if pinned:
                instances = [row for row in instances if pinned.owns(row)] or instances
            if len(instances) > 1:
                turn = self._next_turn(instances[0].vip, port)
                instances = balance.order(instances, turn, self._random, client=identity.vip) or instances
            for row in instances:
                if row.host:
                    hop = self._remote.begin(program, sent, row, decision, now)
                elif (server := self._programs.get(row.program)) is None:
                    continue
                else:
                    hop = self._local.begin(program, sent, server, decision, now)
                    if is_shared and len(self._by_vip[to.vip]) == 1:
                        self._route_cache.add_precedent(route, sent, hop)
                self._recorder.reached(program, decision, row)
                self.affinity.pin(hop.flow, program, key, row.host, row.instance)
                if to.redirect is not None:
                    self._watch_fallback(program, sent, hop, row.host, row.program)
                return hop
            decision = Refuse(NO_LISTENER, service=instances[0].label)
        elif isinstance(decision, Refuse) and route.lookup.is_vip and self._ask(program, packet, to):
            return None  # another host may have a receiver that the table lacks
        return self._leave_or_refuse(program, packet, decision, now, b"", route)

    def _find_route(
        self, program: RelayProgram, packet: Packet, to: Destination, pinned: PinnedInstance | None, *, is_shared: bool
    ) -> CachedRoute | None:
        """Gather what the kernel and the table say about a destination. Return None if another host is asked first."""
        sent = packet.four_tuple
        local = self._receivers.local(program, sent, to)
        cache_key = program, to.address, sent.port, *local
        if is_shared and (cached := self._route_cache.get(cache_key)) is not None:
            return cached
        rows, known = self._receivers.instances(program, sent.port, to, local, remote=not packet.was_refused)
        address = to.address
        if to.redirect is not None and not to.names_any(rows):
            is_settled = packet.was_refused or (packet.is_resumed and not pinned)  # the latter went outside before
            if not is_settled and self._ask(program, packet, to, only_hosts=to.named_hosts()):
                return None
            if isinstance(to.redirect, ToHost):  # at this port, it is an outside address
                address = packets.table_form(sent.destination)
                known = False
        if pinned:
            rows = undrained(rows, pinned.owns)
        caller = program.caller
        lookup = self._routes.lookup(caller, address, sent.port, UDP, rows, known=known)
        route = CachedRoute(lookup, self._routes.detour(caller, lookup))
        if is_shared:
            self._route_cache.put(cache_key, caller, route)
        return route

    def _watch_fallback(self, program: RelayProgram, sent: FourTuple, hop: Hop, host: str, server: int) -> None:
        """If a conversation's server stands in for the instance that its address names, let that one take it over."""
        to = self._receivers.destination(program, sent)
        if to.redirect is not None and not to.names(host, server):
            hop.flow.is_superseded = partial(self._receivers.has_named_receiver, program, sent)
            if isinstance(hop.to, RemotePeer):
                hop.to.is_superseded = hop.flow.is_superseded

    def _leave_or_refuse(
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
                return self._cache_denial(program, packet.four_tuple.key(), now)
            program.refuse(packet, Reason.PORT if decision.error == errno.ECONNREFUSED else Reason.HOST)
            return None
        if isinstance(decision, ByGateway):
            hop: Hop | None = self._begin_by_gateway(program, packet.four_tuple, decision, now)
        else:
            hop = self._begin_direct(program, packet, now, to)
        if hop is not None:
            if route is None or (outside := route.outside) is None or outside[0] is not decision:
                server = outsider(packets.table_form(packet.destination), decision.names)
                record = self._recorder.describe_outside(program, packet, decision)
                outside = decision, FlowParties(program, server, packet.port), record
                if route is not None:
                    route.outside = outside
            _, hop.flow.parties, record = outside
            self._recorder.went_outside(record)
        return hop

    def _resume_for_client(self, server: RelayProgram, sent: FourTuple, now: float) -> Hop | None:
        """If this is a reply to a local client from before a restart, reopen the conversation as that client."""
        client_key = sent.reversed().key()
        vip, _ = vip_and_destination(server.caller.identity, packets.table_form(sent.destination))
        for client in self._programs_at(vip)[:MAX_CANDIDATES]:
            if self.affinity.is_pinned_to(client, client_key, server) and client_key not in self._flows.hops(client.id):
                request = packets.datagram_packet(sent.reversed())
                if request is not None:
                    self._begin(client, request, client_key, now)
                    return self._flows.find(server.id, sent.key(), now)
        return None

    def _begin_direct(self, program: RelayProgram, packet: Packet, now: float, to: bytes) -> Hop | None:
        """Start an outside conversation from this host. A container sends from its own bound port, if it has one."""
        if program.namespace_id:
            self._bound_ports.catch_up(program)
            if not to and (hop := self._engine_ports.begin(program, packet.four_tuple, now)) is not None:
                self._stats.add("egress")
                return hop
        return self._egress.begin(program, packet, now, to)

    def _begin_by_gateway(self, program: RelayProgram, sent: FourTuple, decision: ByGateway, now: float) -> Hop:
        identity, destination = program.identity, packets.table_form(sent.destination)
        assert identity is not None
        gateway = self.gateways.pick(decision.gateways, program.id, identity.vip, destination)
        source = identity.source_for(destination)
        peer = RemotePeer(gateway.real, gateway.epoch, DATA, 0, source, 0, destination, sent.port, identity.tags)
        peer.party = decision.client
        self._stats.add("egress")
        return self._remote.open_flow(program, sent, peer, now)

    def _next_turn(self, vip: bytes, port: int) -> int:
        """Advance and return the round-robin position of a service's port."""
        if len(self._round_robin) >= _MAX_ROUND_ROBINS:
            self._round_robin.clear()
        turn = self._round_robin[vip, port] = self._round_robin.get((vip, port), -1) + 1
        return turn

    def _cache_denial(self, program: RelayProgram, key: bytes, now: float) -> Hop:
        """Cache a denial briefly, so that a program that keeps sending is not checked and recorded each time."""
        flow = self._flows.create(program.id, now, DENIAL_TTL)
        return self._flows.add_hop(flow, program.id, key, Reason.POLICY)

    # ---- Receivers that the table lacks ----

    def _ask(
        self,
        program: RelayProgram,
        packet: Packet,
        to: Destination,
        only_epoch: bytes = b"",
        only_hosts: dict[str, int] | None = None,
    ) -> bool:
        """Ask other hosts for a receiver, and hold the packet meanwhile. Return False if there is no host to ask."""
        if not self._host_queries.can_ask or not self._receivers.may_ask(program, to):
            return False
        addresses = header_addresses(program, packet.four_tuple, to.source, to.visible)
        return self._receiver_queries.begin(program, packet, to.vip, addresses, only_epoch, only_hosts)

    def _on_query_result(self, query: ReceiverQuery, result: HostAnswer) -> None:
        if self._programs.get(query.program.id) is not query.program:
            return
        if result.peer is None:
            self._on_no_receiver(query, Reason.POLICY if result.verdict == DENIED else Reason.PORT)
        else:
            peer = replace(result.peer, kind=DATA, instance=result.instance, version=self._table.version())
            self._on_receiver(query, peer)

    def _on_receiver(self, query: ReceiverQuery, peer: RemotePeer) -> None:
        """Open the conversation to the receiver that another host has reported, and send the queued packets."""
        program, key, first = query.program, query.key, query.packets[0]
        now = time.monotonic()
        hop = self._flows.find(program.id, key, now)
        # The peer may have opened this same conversation meanwhile, as a client does after this relay restarts.
        if hop is None or not isinstance(hop.to, RemotePeer) or hop.to.epoch != peer.epoch:
            self._recorder.found_remotely(program, first, peer.host, peer.instance)
            hop = self._remote.open_flow(program, first.four_tuple, peer, now)
            self.affinity.pin(hop.flow, program, key, peer.host, peer.instance)
            self._watch_fallback(program, first.four_tuple, hop, peer.host, program_of(peer.instance))
            self._save(program, key, hop)
        for packet in query.packets:
            self._send(program, packet, hop, now)

    def _on_no_receiver(self, query: ReceiverQuery, reason: Reason) -> None:
        """Refuse the packets for which no host has a receiver that policy allows, and route the others again."""
        program = query.program
        covered = 0 if query.is_partial and reason is Reason.PORT else query.covered
        if covered:
            self._recorder.refused_remotely(program, query.packets[0], reason)
            self._stats.add("denied" if reason is Reason.POLICY else "refused")
        if reason is Reason.POLICY:
            self._cache_denial(program, query.key, time.monotonic())
        for packet in query.packets[:covered]:
            program.refuse(packet, reason)
        for packet in query.packets[covered:]:
            packet.was_refused = True
            self.forward(program, packet)
        self._receiver_queries.cover_queued(program, query.key)

    # ---- ICMP errors ----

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
