"""Routes a new UDP conversation: gathers the inputs of the routing decision, and carries out its result."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from random import Random

from appswitch.model.containers import detours
from appswitch.model.routing import balance
from appswitch.model.routing.redirect import ToHost
from appswitch.model.routing.results import Deny, Reach, Refuse
from appswitch.model.service import UDP, Service
from appswitch.model.telemetry.flow import NO_LISTENER
from appswitch.relay.container_hooks import ContainerHooks
from appswitch.relay.other_hosts.remote_conversations import RemoteConversations
from appswitch.relay.packets.packets import Packet, table_form
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.affinity import Affinity, PinnedInstance
from appswitch.relay.udp.attached import AttachedPrograms
from appswitch.relay.udp.conntrack import Hop
from appswitch.relay.udp.local import LocalConversations
from appswitch.relay.udp.outside import Outside
from appswitch.relay.udp.receivers import Destination, Receivers
from appswitch.relay.udp.recording import ConversationRecorder
from appswitch.relay.udp.route_cache import CachedRoute, RouteCache
from appswitch.relay.udp.stale_routes import StaleRoutes
from appswitch.relay.udp.unlisted_receivers import UnlistedReceivers
from appswitch.table.routes import Routes
from appswitch.table.store import Table
from appswitch.table.telemetry.outcomes import Outcomes
from appswitch.util.limits.bounded_dict import BoundedDict
lazy from appswitch.relay.udp.faults import DatagramFaults

_MAX_ROUND_ROBINS = 65536  # ports of services whose round-robin position is remembered


@dataclass(slots=True)
class FirstDatagram:
    """The datagram that begins a conversation, and what is known about it before it is routed."""

    program: RelayProgram
    packet: Packet
    key: bytes
    now: float
    to: Destination
    #: The instance that the conversation had before, and the DNS names that allowed it then.
    pinned: PinnedInstance | None
    names: tuple[str, ...]
    #: Whether conversations from the program's other ports take the same route, so that it can be cached.
    is_shared: bool


@dataclass(eq=False)
class Routing:
    _table: Table
    _routes: Routes
    _route_cache: RouteCache
    _programs: AttachedPrograms
    _receivers: Receivers
    _unlisted: UnlistedReceivers
    _local: LocalConversations
    _remote: RemoteConversations
    _outside: Outside
    _containers: ContainerHooks
    _affinity: Affinity
    _stale_routes: StaleRoutes
    _outcomes: Outcomes
    _recorder: ConversationRecorder
    _random: Random
    _faults: Callable[[], "DatagramFaults"]  # noqa: UP037  # unquoted, `dataclass` would import it

    def __post_init__(self) -> None:
        self._round_robin = BoundedDict[tuple[bytes, int], int](_MAX_ROUND_ROBINS, evict_all=True)

    def route(self, first: FirstDatagram) -> Hop | None:
        """Route a new conversation. Return None if the datagram was refused, or waits for another host's answer."""
        if (route := self._find_route(first)) is None:
            return None
        if self._route_cache.has_faults and (matching := self._faults().matching(first.program, first.packet)):
            is_denied = isinstance(self._routes.decide(first.program.caller, route.lookup), Deny)
            if not is_denied and self._faults().take(first.program, first.packet, matching):
                return None
            hop = self._take(first, route)
            self._route_cache.clear()  # otherwise the next conversation might repeat this one, past the faults
            return hop
        return self._take(first, route)

    def _take(self, first: FirstDatagram, route: CachedRoute) -> Hop | None:
        if route.lookup.target is not None:  # an address that a container engine assigned
            return self._containers.begin_at_engine_address(first.program, first.packet, route.lookup, first.now)
        if route.detour:
            return self._follow_detour(first, route)
        return self._follow(first, route)

    def _follow(self, first: FirstDatagram, route: CachedRoute) -> Hop | None:
        """Decide on a route, and begin the conversation with an instance or with the outside, or refuse it."""
        program = first.program
        packet = first.packet
        if first.names:
            route = CachedRoute(route.lookup._replace(names=first.names), [])
        decision = route.decision or self._route_cache.decide(program.caller, route)
        if type(decision) is not Reach:
            self._outcomes.audit_decision(decision, program.id, (table_form(packet.destination), packet.port))
        if isinstance(decision, Reach):
            instances = self._in_order(first, decision.instances)
            for row in instances:
                if (hop := self._begin_with(row, first, route, decision)) is not None:
                    return hop
            decision = Refuse(NO_LISTENER, service=instances[0].label)
        elif isinstance(decision, Refuse) and route.lookup.is_vip and self._unlisted.ask(program, packet, first.to):
            return None  # another host may have a receiver that the table lacks
        return self._outside.leave_or_refuse(program, packet, decision, first.now, b"", route)

    def _begin_with(self, row: Service, first: FirstDatagram, route: CachedRoute, reach: Reach) -> Hop | None:
        """Begin the conversation with one instance. Return None if that is a program which is not attached."""
        program = first.program
        sent = first.packet.four_tuple
        if row.host:
            hop = self._remote.begin(program, sent, row, reach, first.now)
        elif (server := self._programs.by_id.get(row.program)) is not None:
            hop = self._local.begin(program, sent, server, reach, first.now)
            if first.is_shared and len(self._programs.by_vip[first.to.vip]) == 1:
                self._route_cache.add_precedent(route, sent, hop)
        else:
            return None
        self._recorder.reached(program, reach, row)
        self._affinity.pin(hop.flow, program, first.key, row.host, row.instance)
        if first.to.redirect is not None:
            self._stale_routes.watch_second_choice(program, sent, hop, row.host, row.program)
        return hop

    def _in_order(self, first: FirstDatagram, instances: Sequence[Service]) -> Sequence[Service]:
        """Return the instances to try: the pinned one if the program may still use it, or else all, balanced."""
        if pinned := first.pinned:
            instances = [row for row in instances if pinned.owns(row)] or instances
        if len(instances) <= 1:
            return instances
        assert first.program.identity is not None
        turn = self._next_turn(instances[0].vip, first.packet.port)
        return balance.order(instances, turn, self._random, client=first.program.identity.vip) or instances

    def _next_turn(self, vip: bytes, port: int) -> int:
        """Advance and return the round-robin position of a service's port."""
        turn = self._round_robin[vip, port] = self._round_robin.get((vip, port), -1) + 1
        return turn

    def _find_route(self, first: FirstDatagram) -> CachedRoute | None:
        """Gather what the kernel and the table say about a destination. Return None if another host is asked first."""
        program = first.program
        packet = first.packet
        to = first.to
        local = self._receivers.local(program, packet.four_tuple, to)
        cache_key = program, to.address, packet.port, *local
        if first.is_shared and (cached := self._route_cache.get(cache_key)) is not None:
            return cached
        rows, known = self._receivers.instances(program, packet.port, to, local, remote=not packet.was_refused)
        address = to.address
        if to.redirect is not None and not to.names_any(rows):
            is_settled = packet.was_refused or (packet.is_resumed and not first.pinned)  # the latter went outside
            if not is_settled and self._unlisted.ask(program, packet, to, only_hosts=to.named_hosts()):
                return None
            if isinstance(to.redirect, ToHost):  # at this port, it is an outside address
                address = table_form(packet.destination)
                known = False
        if first.pinned:
            rows = balance.undrained(rows, first.pinned.owns)
        caller = program.caller
        lookup = self._routes.lookup(caller, address, packet.port, UDP, rows, known=known)
        route = CachedRoute(lookup, self._routes.detour(caller, lookup))
        if first.is_shared:
            self._route_cache.put(cache_key, caller, route)
        return route

    def _follow_detour(self, first: FirstDatagram, route: CachedRoute) -> Hop | None:
        """Choose a container behind a virtual IP, and cross its engine's network if a rule there may apply."""
        namespaces = self._table.engine_namespaces
        # The choice depends only on the port, so it is the same after a restart.
        target, address = route.detour[first.packet.four_tuple.source_port % len(route.detour)]
        if detours.applies(namespaces.of(first.program.container), target):
            return self._containers.begin_detour(first.program, first.packet, target, address, first.now)
        rows = [row for row in route.lookup.rows if namespaces.owns(target, row)]
        return self._follow(replace(first, is_shared=False), CachedRoute(route.lookup._replace(rows=rows), []))
