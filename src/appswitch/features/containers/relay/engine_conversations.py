"""Routes datagrams sent to the address that an engine (Docker, Podman) has assigned to a container.

They pass the same policy as datagrams to its virtual IP. Between containers on one network of this host they go from
device to device; all others cross the engine's network. An engine namespace is the engine's namespace for a container
or pod.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, replace

from appswitch.features.containers.relay.container_users import ContainerUsers
from appswitch.model.containers import detours, engine_namespace
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.routing.results import Deny, GoOutside, Reach, Refuse
from appswitch.model.routing.route import Lookup
from appswitch.model.service import UDP
from appswitch.relay.other_hosts.remote_conversations import MAX_CANDIDATES
from appswitch.relay.packets import packets
from appswitch.relay.packets.packets import Packet
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.conntrack import FlowParties, FlowTable, Hop
from appswitch.relay.udp.local import LocalConversations
from appswitch.relay.udp.recording import ConversationRecorder
from appswitch.relay.udp.route_cache import CachedRoute, RouteCache
from appswitch.table.routes import Routes
from appswitch.table.store import Table
from appswitch.table.telemetry.outcomes import Outcomes

#: Seconds after which a conversation is routed again, if it would have been direct had its port been bound.
_REROUTE_AFTER = 1.0


@dataclass(eq=False)
class EngineConversations:
    """Adds such conversations (flows) to the connection tracking table, in which a hop is one direction of a flow."""

    _table: Table
    _flows: FlowTable
    _local: LocalConversations
    _routes: Routes
    _route_cache: RouteCache
    _outcomes: Outcomes
    _recorder: ConversationRecorder
    _leave_or_refuse: Callable[[RelayProgram, Packet, GoOutside | Deny | Refuse, float, bytes], Hop | None]
    _reopen_ports: Callable[[RelayProgram], None]  # replaces a program's sockets in its engine namespace
    _members: dict[int, list[RelayProgram]] = field(default_factory=dict)  # the programs in each engine namespace

    def attach(self, program: RelayProgram) -> None:
        if program.namespace_id:
            self._members.setdefault(program.namespace_id, []).append(program)
            self._update(program.namespace_id)

    def detach(self, program: RelayProgram) -> None:
        if program in (members := self._members.get(program.namespace_id, [])):
            members.remove(program)
            if not members:
                del self._members[program.namespace_id]

    def update_all(self) -> None:
        for namespace_id in self._members:
            self._update(namespace_id)

    def _update(self, namespace_id: int) -> None:
        """If the container's networks have changed, drop its conversations at engine addresses to reroute them."""
        record = self._table.engine_namespaces.get(namespace_id)
        is_filtered = record is not None and record.detour in detours.FILTERED
        for program in self._members[namespace_id]:
            if program.diag is not None and is_filtered != (program.user_at is not None):
                program.user_at = ContainerUsers(program.diag).at if is_filtered else None
                # Their sockets in the engine namespace have the wrong owner.
                for flow in self._flows.flows_of(program.id):
                    self._flows.drop(flow)
                self._reopen_ports(program)
            if record is not None and record.attachments != program.attachments:
                program.set_attachments(record.attachments)
                self._route_cache.clear()
                for flow in self._flows.flows_of(program.id):
                    if flow.at_engine_address:
                        self._flows.drop(flow)

    def begin_detour(
        self, program: RelayProgram, packet: Packet, to: EngineNamespace, address: bytes, now: float
    ) -> Hop | None:
        """Start a conversation with a virtual IP, for which the engine's `address` of the namespace `to` stands in."""
        caller = program.caller
        lookup = self._routes.lookup(caller, address, packet.port, UDP, known=False)
        decision = self._routes.decide(caller, lookup)
        assert not isinstance(decision, Reach)  # it was given no receivers
        self._outcomes.audit_decision(decision, program.id, (address, packet.port))
        hop = self._leave_or_refuse(program, packet, decision, now, packets.packed(address))
        if hop is not None and isinstance(decision, GoOutside):
            hop.flow.parties = FlowParties(program, to, packet.port)
            hop.flow.at_engine_address = True
        return hop

    def begin(self, program: RelayProgram, packet: Packet, lookup: Lookup, now: float) -> Hop | None:
        """Start a conversation with the namespace `lookup.target`. On failure, notify the program and return None."""
        identity = program.caller.identity
        address = lookup.address
        target = lookup.target
        sent = packet.four_tuple
        assert target is not None
        # The sender's address on a network that it shares with the target on this host, if there is one.
        source = (
            None if target.host else engine_namespace.direct_source(identity, lookup.caller_namespace, target, address)
        )
        members = [] if source is None else self._members.get(target.id, [])[:MAX_CANDIDATES]
        receivers: dict[int, tuple[RelayProgram, bytes]] = {}  # by id: a program, and the address of its socket
        for member in members:
            assert source is not None
            if local_address := member.receiving_address(*sent._replace(source=packets.packed(source))):
                receivers[member.id] = member, local_address
        if program.id in receivers:  # its own sockets come first
            receivers = {program.id: receivers[program.id]}
        cached = self._with_receivers(program, lookup, [member for member, _ in receivers.values()])
        decision = cached.decision or self._route_cache.decide(program.caller, cached)
        self._outcomes.audit_decision(decision, program.id, (address, sent.port))
        hop: Hop | None
        if isinstance(decision, Reach):  # a program of this host receives it
            row = decision.instances[0]
            server, local_address = receivers[row.program]
            destination = packets.table_form(local_address)
            route = decision if destination == decision.destination else replace(decision, destination=destination)
            hop = self._local.begin(program, sent, server, route, now)
            self._recorder.reached(program, decision, row)
            hop.flow.at_engine_address = True
            if len(members) == 1:
                self._route_cache.add_precedent(cached, sent, hop)
        else:
            hop = self._leave_or_refuse(program, packet, decision, now, b"")
            if hop is None or not isinstance(decision, GoOutside):
                return hop
            hop.flow.parties = FlowParties(program, target, sent.port)
            if source is not None:
                hop.flow.expires_at = now + _REROUTE_AFTER
            hop.flow.at_engine_address = True
        return hop

    def _with_receivers(self, program: RelayProgram, lookup: Lookup, receivers: list[RelayProgram]) -> CachedRoute:
        """Return the route to the namespace `lookup.target`, in which these programs have a socket for the datagram."""
        assert lookup.target is not None
        key = lookup.target.id, program, lookup.address, lookup.port, *receivers
        if (route := self._route_cache.get(key)) is None:
            own_rows = [member.service_row(lookup.port, lookup.address) for member in receivers]
            all_rows, _ = self._table.lookup(lookup.target.vip, lookup.port, UDP, program.identity, own_rows)
            rows = [row for row in all_rows if not (row.cookie or row.remote)]  # only those of `own_rows`
            self._route_cache.put(key, program.caller, route := CachedRoute(lookup._replace(rows=rows), []))
        return route
