"""Attaches containers to the relay. `ContainerHooks` says when each method is called."""

from collections.abc import Collection, Sequence
from typing import Any

from appswitch.features.containers.relay.engine_conversations import EngineConversations
from appswitch.features.containers.relay.engine_first import EngineFirst
from appswitch.features.containers.relay.engine_ports import EnginePorts
from appswitch.features.containers.relay.multicast import Multicast
from appswitch.features.containers.relay.neighbour_names import NeighbourNames
from appswitch.features.containers.relay.neighbours import Neighbours
from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.address import unpack
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.routing.results import Deny
from appswitch.model.routing.route import Lookup
from appswitch.model.service import TCP, UDP
from appswitch.relay.container_hooks import ContainerHooks, RelayContext
from appswitch.relay.dns.query import DnsParts, Step
from appswitch.relay.packets.packets import Packet
from appswitch.relay.program import RelayProgram, Socket
from appswitch.relay.recovery.resumption import BY_ENGINE
from appswitch.relay.udp.conntrack import Hop
from appswitch.table.containers import engine_namespaces


class ContainerRelay(ContainerHooks):
    def __init__(self, context: RelayContext) -> None:
        self._stats = context.stats
        self._bound_ports = context.bound_ports
        self._neighbours = Neighbours(context.table, context.routes, context.outcomes)
        self._engine_ports = EnginePorts(
            context.loop,
            context.stats,
            context.table,
            context.outcomes,
            context.flows,
            context.routes.virtual,
            context.kept,
            context.saved,
            context.egress.release,
        )
        self._multicast = Multicast(context.routes, context.recorder, context.bound_ports, self._engine_ports)
        self._conversations = EngineConversations(
            context.table,
            context.flows,
            context.local,
            context.routes,
            context.route_cache,
            context.outcomes,
            context.recorder,
            context.outside.leave_or_refuse,
            self._reopen_ports,
        )
        context.watch(engine_namespaces.KIND, self._conversations.update_all)

    # ---- Programs ----

    def can_serve(self, program: RelayProgram) -> bool:
        return True

    def attach(self, program: RelayProgram) -> None:
        self._conversations.attach(program)
        self._multicast.update_groups(program)

    def on_bind(self, program: RelayProgram, sock: Socket) -> None:
        self._engine_ports.add(program, sock)

    def on_ports(self, program: RelayProgram, served: Collection[Socket], connected: Collection[Socket]) -> None:
        self._engine_ports.reconcile(program, served, connected)

    def _reopen_ports(self, program: RelayProgram) -> None:
        self._engine_ports.reopen(program)
        self._bound_ports.on_retag(program)

    def detach(self, program: RelayProgram) -> None:
        self._engine_ports.reconcile(program, ())
        self._multicast.detach(program)
        self._conversations.detach(program)

    # ---- Packets ----

    def on_group_packet(self, program: RelayProgram, packet: Packet) -> bool:
        self._multicast.on_packet(program, packet)
        return program.has_multicast

    def engine_address(self, program: RelayProgram, vip: bytes) -> bytes | None:
        return self._neighbours.engine_address(program, vip)

    # ---- New conversations ----

    def begin_at_engine_address(self, program: RelayProgram, packet: Packet, lookup: Lookup, now: float) -> Hop | None:
        return self._conversations.begin(program, packet, lookup, now)

    def begin_detour(
        self, program: RelayProgram, packet: Packet, to: EngineNamespace, address: bytes, now: float
    ) -> Hop | None:
        return self._conversations.begin_detour(program, packet, to, address, now)

    def begin_outside(self, program: RelayProgram, packet: Packet, now: float, to: bytes) -> Hop | None:
        """A container sends from its own bound port in the engine namespace, if it has one."""
        if not program.namespace_id:
            return None
        self._bound_ports.catch_up(program)
        hop = None if to else self._engine_ports.begin(program, packet.four_tuple, now)
        if hop is not None:
            self._stats.add("egress")
        return hop

    def reopen(self, program: RelayProgram, origin: bytes, details: Any) -> None:
        if origin == BY_ENGINE:
            self._engine_ports.resume(program, *details[:3])

    # ---- DNS ----

    def dns_steps(self, parts: DnsParts) -> Sequence[Step]:
        neighbours = NeighbourNames(parts)
        parts.filter.exempt(neighbours.is_known)
        return [EngineFirst(parts, neighbours).ask_engine_first, neighbours.answer_filtered_name]

    def chosen_dns_server(self, program: RelayProgram, server: bytes, over_tcp: bool) -> bytes | Deny | None:
        """A container that uses its engine's resolv.conf gets the server that it asked, if policy allows that."""
        if program.container is None or not program.has_engine_names:
            return None
        if unpack(server) in program.container.resolvers:
            return server
        return self._neighbours.route(program, server, DNS_PORT, TCP if over_tcp else UDP)
