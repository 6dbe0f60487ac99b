"""Puts the parts of the relay's UDP side together, and tells them when programs, the cluster or the table change.

No datagram is handled here: `datagrams.py` is where they arrive.
"""

import logging
import random
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import cached_property
from types import ModuleType

from appswitch.dns.forward import Stats
from appswitch.linux.events.event_loop import EventLoop
from appswitch.model.cluster import refusal_lease
from appswitch.model.cluster.gateway import RESOLVER
from appswitch.model.cluster.node import LocalNode
from appswitch.model.containers import engine_tags
from appswitch.model.identity import Tags
from appswitch.model.marks import CHECK
from appswitch.model.service import UDP
from appswitch.model.states import FAILING
from appswitch.peer.header.datagram import ANSWER, ASK, TELL, Datagram
from appswitch.relay.container_hooks import ContainerHooks, RelayContext
from appswitch.relay.egress.conversations import EgressConversations
from appswitch.relay.egress.gateways import DatagramGateways
from appswitch.relay.offload.offload import Offload
from appswitch.relay.other_hosts import core_forwarder, socket_queries
from appswitch.relay.other_hosts.host_queries import RelayQueries
from appswitch.relay.other_hosts.listener_queries import ListenerQueries
from appswitch.relay.other_hosts.moved_clients import MovedClients
from appswitch.relay.other_hosts.peer_relays import PeerRelays
from appswitch.relay.other_hosts.refusal_leases import RefusalLeases
from appswitch.relay.other_hosts.remote_conversations import RemoteConversations
from appswitch.relay.packets.packets import Packet
from appswitch.relay.ping.other_hosts import MARKER as PING_MARKER
from appswitch.relay.ping.requests import Pings
from appswitch.relay.program import RelayProgram, Socket
from appswitch.relay.recovery.kept_sockets import KeptSockets
from appswitch.relay.recovery.reopening import Reopening
from appswitch.relay.recovery.resumption import SavedFlows
from appswitch.relay.udp import policy_changes
from appswitch.relay.udp.affinity import Affinity
from appswitch.relay.udp.attached import AttachedPrograms
from appswitch.relay.udp.bound_ports import BoundPorts
from appswitch.relay.udp.conntrack import FlowTable, Hop, UdpFlow
from appswitch.relay.udp.datagrams import Datagrams
from appswitch.relay.udp.fast_path import FastPath
from appswitch.relay.udp.first_datagrams import FirstDatagrams
from appswitch.relay.udp.list_changes import ListChanges
from appswitch.relay.udp.local import LocalConversations
from appswitch.relay.udp.loopback import Loopback
from appswitch.relay.udp.outside import Outside
from appswitch.relay.udp.receivers import Receivers
from appswitch.relay.udp.reclaiming import Reclaimer, loss_counter
from appswitch.relay.udp.recording import ConversationRecorder
from appswitch.relay.udp.repeats import Repeats
from appswitch.relay.udp.route_cache import RouteCache
from appswitch.relay.udp.routing import Routing
from appswitch.relay.udp.stale_routes import StaleRoutes
from appswitch.relay.udp.unlisted_receivers import UnlistedReceivers
from appswitch.table.changes import FAULTS, RELAYS, SHARED_CLAIMS
from appswitch.table.cluster import gateways, records
from appswitch.table.policy import CUT
from appswitch.table.routes import Routes
from appswitch.table.store import Table
from appswitch.table.telemetry.counters import Counters
from appswitch.table.telemetry.outcomes import Outcomes
lazy from appswitch.relay.udp.faults import DatagramFaults

log = logging.getLogger("appswitch.relay")


class UdpStack:
    def __init__(
        self,
        loop: EventLoop,
        table: Table,
        stats: Stats,
        kept: KeptSockets,
        virtual_range: str,
        outside_addresses: tuple[str, ...],
        run_dir: str,
        owner_for: Callable[[int], RelayProgram | None],
        containers: type[ContainerHooks],
    ) -> None:
        """`owner_for` returns the attached program in the network namespace of the program with an id."""
        self._loop = loop
        self._table = table
        self._stats = stats
        self._programs = AttachedPrograms()
        #: By program id. A program whose datagrams are not forwarded has none.
        self.fast_paths: dict[int, FastPath] = {}
        self._random = random.Random()
        self._watchers = ExitStack()
        #: The highest ID of the faults from before this process, whose cuts must not be repeated.
        self._last_old_fault = max((each.id for each in table.faults.all()), default=0) if table.has_faults() else 0
        self._watch(CUT, lambda: policy_changes.drop_forbidden(table, self.flows, self._routes.names))
        self._watch(FAULTS, lambda: self._faults.end_conversations(self._programs.by_id.get))
        self._watch(CHECK, lambda: self._update_health(*self._programs.by_id.values()))
        self._watch(SHARED_CLAIMS, lambda: self._loopback.on_claims_change())
        moved_clients = MovedClients(table)
        self._watch(RELAYS, lambda: moved_clients.follow(flow.peer for flow in self.flows.all()))
        for kind in (gateways.GATEWAY, gateways.FAILOVER, records.DRAINED):
            self._watch(kind, self._on_gateways_change)
        self._create_flow_table(run_dir)
        self._create_transports(kept)
        self._routes = Routes(table, virtual_range, self.gateways.all, outside_addresses)
        self._route_cache = RouteCache(table, self._routes)
        self._bound_ports = BoundPorts(
            loop,
            table,
            run_dir,
            self._relays,
            self.flows,
            self._leases.granted,
            stats,
            ListenerQueries(self._host_queries, self._leases.received, table).ask,
            self._on_ports,
            lambda program, sock: self.containers.on_bind(program, sock),
            owner_for,
        )
        context = self._context(kept)
        self.containers: ContainerHooks = containers(context)
        self.pings = Pings(context, self._programs, self._relays, self.containers)
        self._create_routing()

    def _on_ports(self, program: RelayProgram, served: list[Socket], connected: list[Socket]) -> None:
        self._loopback.on_ports(program, served)
        self.containers.on_ports(program, served, connected)

    def _create_flow_table(self, run_dir: str) -> None:
        """Create the table of conversations, and what else keeps something for each of them."""
        self.outcomes = Outcomes(self._table, self._stats.add)
        self._recorder = ConversationRecorder(self._table, self.outcomes)
        self.offload = Offload(self._loop, self._stats)
        self.affinity = Affinity(run_dir)
        self.saved = SavedFlows(self._loop, run_dir)
        self.flows: FlowTable = FlowTable(
            lambda to: self._egress.on_hop_removed(to),
            last_seen=self.offload.last_seen,
            on_drop=self._on_flow_dropped,
            is_open=self._programs.is_open,
            on_crowded=lambda group, size, limit: self._reclaimer.on_crowded(group, size, limit),
            on_lost=lambda flow: self._stats.add(loss_counter(flow)),
        )

    def _create_transports(self, kept: KeptSockets) -> None:
        """Create the three ways that a conversation can take: to this host, to another host, and outside."""
        loop = self._loop
        table = self._table
        stats = self._stats
        self._loopback: Loopback = Loopback(loop, table, self._programs.by_vip)
        self._local = LocalConversations(self.flows, self._loopback, self.offload, stats)
        self._relays = PeerRelays(
            loop, table, stats, kept, self._on_remote_datagram, self._publish_endpoint, self._on_remote_batch
        )
        self._reclaimer: Reclaimer = Reclaimer(loop, self.flows, self._relays)
        last_query = time.monotonic_ns()  # above the previous process's, whose answers may still arrive
        self._host_queries = RelayQueries(loop, self._relays, table, stats, last_query)
        self._leases = RefusalLeases(loop, self._relays, table, stats, self._programs.by_vip)
        self._remote = RemoteConversations(
            self.flows,
            self._relays,
            table,
            stats,
            self.outcomes,
            self._programs.by_id,
            self._programs.at,
            self._random,
            self.affinity,
            self.saved,
            self._loopback,
            lambda program, packet: self.datagrams.forward(program, packet),
        )
        self._egress: EgressConversations = EgressConversations(loop, self.flows, stats, kept, self._programs.is_open)
        self.gateways = DatagramGateways(table, self._relays)
        self._outside = Outside(self.flows, self.gateways, self._remote, self._recorder, stats, self._begin_direct)

    def _context(self, kept: KeptSockets) -> RelayContext:
        return RelayContext(
            loop=self._loop,
            table=self._table,
            stats=self._stats,
            outcomes=self.outcomes,
            recorder=self._recorder,
            routes=self._routes,
            route_cache=self._route_cache,
            flows=self.flows,
            local=self._local,
            outside=self._outside,
            egress=self._egress,
            bound_ports=self._bound_ports,
            kept=kept,
            saved=self.saved,
            watch=self._watch,
        )

    def _create_routing(self) -> None:
        """Create the parts that choose among the transports, from the innermost to `datagrams`."""
        table = self._table
        flows = self.flows
        receivers = Receivers(table, self._programs.by_vip)
        self._list_changes = ListChanges(table, self.flows, self._routes.names, receivers)
        stale_routes = StaleRoutes(table, self._routes, receivers, self._remote, self.affinity)
        unlisted = UnlistedReceivers(
            table,
            self._host_queries,
            self._leases.received,
            self._programs,
            receivers,
            flows,
            self._remote,
            self._outside,
            self.affinity,
            stale_routes,
            self.saved,
            self._recorder,
            self._stats,
            lambda *arguments: self.datagrams.send(*arguments),
            lambda program, packet: self.datagrams.forward(program, packet),
        )
        self.has_backlog = unlisted.queries.has_backlog
        routing = Routing(
            table,
            self._routes,
            self._route_cache,
            self._programs,
            receivers,
            unlisted,
            self._local,
            self._remote,
            self._outside,
            self.containers,
            self.affinity,
            stale_routes,
            self.outcomes,
            self._recorder,
            self._random,
            lambda: self._faults,
        )
        self.reopening = Reopening(
            table,
            self._programs,
            flows,
            self._remote,
            self.affinity,
            self.containers,
            lambda *arguments: first_datagrams.begin(*arguments),
        )
        first_datagrams: FirstDatagrams = FirstDatagrams(
            routing,
            self._route_cache,
            receivers,
            unlisted,
            flows,
            self._local,
            self._remote,
            self._recorder,
            self.affinity,
            self.saved,
            self.reopening,
        )
        self.datagrams: Datagrams = Datagrams(
            flows, first_datagrams, stale_routes, self.affinity, self._relays, self._remote, self._egress, self._stats
        )
        self._repeats = Repeats(
            self._route_cache,
            flows,
            unlisted.queries,
            self.affinity,
            self.saved,
            self.offload,
            self.outcomes,
            self._stats,
        )

    def use_core(self, core: ModuleType, budget: int) -> core_forwarder.CoreForwarder | None:
        """Let the compiled core forward between hosts, if it fits this code. Call this before `join`."""
        assert isinstance(self._stats, Counters)
        try:
            core.verify_relay(core_forwarder)
        except ImportError as error:
            log.warning("the relay works without the compiled core (%s): reinstall AppSwitch", error)
            return None
        return core_forwarder.CoreForwarder(
            core, self._loop, budget, self._table, self._stats, self.flows, self._remote
        )

    @cached_property
    def _faults(self) -> DatagramFaults:

        return DatagramFaults(
            self._table, self._routes.names, self.flows, self._recorder, self._stats, self._last_old_fault
        )

    def _begin_direct(self, program: RelayProgram, packet: Packet, now: float, to: bytes) -> Hop | None:
        if program.dont_fragment:
            self._bound_ports.catch_up(program)
        return self.containers.begin_outside(program, packet, now, to) or self._egress.begin(program, packet, now, to)

    def _on_flow_dropped(self, flow: UdpFlow) -> None:
        self.offload.forget(flow)
        self.affinity.forget(flow)
        self.saved.forget(flow)

    def _on_remote_datagram(self, received: Datagram, address: tuple[str, int]) -> None:
        if received.kind == ANSWER and received.source == RESOLVER:
            self.gateways.on_dns_answer(received)
        elif received.kind == ASK and received.payload.startswith(refusal_lease.MARKER):
            self._leases.on_datagram(received, address)
        elif received.kind in (ASK, TELL) and received.payload.startswith(PING_MARKER):
            self.pings.queries.on_datagram(received, address)
        elif received.kind != TELL:  # TELL is the answer to one of this relay's queries
            self._remote.on_datagram(received, address, time.monotonic())
        elif received.payload.startswith(socket_queries.MARKER):
            self._reclaimer.queries.on_answer(received)
        else:
            self._host_queries.on_answer(received)

    def _on_remote_batch(self, first: Datagram, payloads: list[bytes], address: tuple[str, int]) -> bool:
        return self._remote.on_batch(first, payloads, address, time.monotonic())

    def close(self) -> None:
        self._egress.close()
        self._watchers.close()
        self._bound_ports.close()
        self._relays.close()
        self.offload.close()

    # ---- Programs ----

    def attach(self, program: RelayProgram, predecessor: RelayProgram | None = None) -> None:
        """Route a program's datagrams. `predecessor` has just exited, and had the same network namespace."""
        if predecessor is not None:
            program.explicit_cookies = predecessor.explicit_cookies
            self.withdraw_ports(predecessor)
        if program.identity is None:
            return
        self._programs.add(program)
        self._route_cache.clear()
        self.fast_paths[program.id] = FastPath(
            program,
            self.flows.hops(program.id),
            self._remote,
            self._egress,
            self._repeats,
            self._stats,
            self.offload.on_packet,
            self._table.version,
        )
        self.containers.attach(program)
        self._loopback.attach(program)
        self._bound_ports.attach(program)
        self._leases.attach(program)
        self.offload.attach(program)
        self._update_health(program)

    def withdraw_ports(self, program: RelayProgram) -> None:
        """Delete the rows of a program that has ended, or whose namespace is served as another."""
        if rows := self._table.services(program.id, UDP):
            with suppress(OSError):  # the disk is full; they are deleted with the program
                self._table.delete_services(rows)

    def retag(self, program: RelayProgram, tags: Tags) -> None:
        if program.identity is not None:
            changed = {key for key, _ in set(tags) ^ set(program.identity.tags)}
            program.identity = replace(program.identity, tags=tags)
            self._route_cache.clear()
            self._bound_ports.on_retag(program)
            policy_changes.retag(self.flows, program, tags)
            if changed & {engine_tags.NETWORK, engine_tags.ACCESS}:
                policy_changes.drop_isolated(self._table, self.flows, program)

    def set_allow_list(self, program: RelayProgram, egress_allow: str) -> None:
        program.set_allow_list(egress_allow)
        self._route_cache.clear()
        self._list_changes.apply(program)

    def detach(self, program: RelayProgram) -> None:
        """Drop all state of a program that has ended. Call this before its descriptors are closed."""
        self._bound_ports.detach(program)
        self.containers.detach(program)
        self.pings.detach(program)
        self._loopback.detach(program)
        self._route_cache.clear()
        self.fast_paths.pop(program.id, None)
        self._programs.remove(program)
        self.flows.remove_owner(program.id)
        self.offload.detach(program)

    # ---- The cluster and the service table ----

    def join(self, node: LocalNode) -> None:
        """Apply this host's cluster settings. Call this at the start and whenever they change."""
        self._relays.join(node)
        self._publish_endpoint()

    def _publish_endpoint(self) -> None:
        self._bound_ports.on_endpoint_change()
        if self._table.relay("") != self._relays.endpoint:  # "" means this host
            self._table.set_relay("", self._relays.endpoint)

    def _watch(self, kind: str, on_change: Callable[[], None]) -> None:
        """Call `on_change` whenever the service table's records of this kind change, until `close`."""
        watcher = self._table.records.watch(kind)

        def on_readable() -> None:
            watcher.clear()
            on_change()

        self._watchers.callback(watcher.close)
        self._watchers.callback(self._loop.on_readable(watcher.fd, on_readable))

    def _on_gateways_change(self) -> None:
        self.gateways.reload()
        for program in self._programs.by_id.values():
            if program.by_gateway:
                self._outside.drop_stale_gateways(program)

    def _update_health(self, *programs: RelayProgram) -> None:
        """Copy the results of health checks from the table to the programs."""
        for program in programs:
            check = self._table.marks.of(program.id).get(CHECK)
            failing = check is not None and check.state in FAILING
            if failing != program.failing:
                program.failing = failing
                self.offload.on_health_change(program, self.flows.hops(program.id).values())
