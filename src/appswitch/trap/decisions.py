"""Caches where programs' connects go: the routing decision for an address, and the order of a service's instances.

A `Reach` is the decision to connect to a service, and `rows` are its instances in the service table. The worker's
C extension (native/core/) reads these caches.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple, Protocol

from appswitch.model.address import is_loopback
from appswitch.model.containers.container import grantee
from appswitch.model.options.health import COMMAND
from appswitch.model.options.proxy import ProxyServer
from appswitch.model.routing import balance
from appswitch.model.routing.cluster_ip import Translate
from appswitch.model.routing.results import Decision, Deny, Direct, DirectFirst, Reach, Refuse
from appswitch.model.routing.route import Caller, Lookup, route_address
from appswitch.model.service import TCP, Service
from appswitch.model.telemetry.flow import NO_LISTENER, Flow
from appswitch.peer.balancer import Balancer, OpenConnections
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.peer.hosts import Hosts
from appswitch.table import redirects
from appswitch.table.outside.outside_names import NameDependency
from appswitch.table.routes import Dependencies, Routes
from appswitch.table.store import Table
from appswitch.trap.program import TrappedProgram
from appswitch.util.limits.bounded_dict import BoundedDict
lazy from appswitch.table.fault_matching import FaultMatcher

#: The maximum number of cached routes. Beyond it, all are dropped.
_MAX_DECISIONS = 10_000
#: The maximum number of cached rotations.
_MAX_ROTATIONS = 512
#: The maximum number of rows in all orders of one rotation.
_MAX_ROWS = 1024


class CachedDecision(NamedTuple):
    """An entry of the cache. The C extension leaves its connects to Python if one of the two flags is set."""

    #: The table version at which it was last valid. The entry is replaced when that changes.
    version: int
    decision: Decision | Translate
    dependencies: Dependencies
    #: An injected fault may apply. Faults expire without a change of the table, so such an entry is never reused.
    may_meet_fault: bool
    #: The program's own localhost would serve it, but it may be meant for `NAME.localhost`.
    may_be_url: bool


class LocalhostUrls(Protocol):
    """Routes connections to localhost by the host in their request (`features/apps/worker/program_urls.py`)."""

    def may_retain(self, program: TrappedProgram, port: int, own: Reach) -> bool:
        """Return whether `must_retain` can be true for a connect with the route `own`."""

    def must_retain(
        self, program: TrappedProgram, thread: int, destination: bytes, port: int, own: Decision | Translate
    ) -> bool:
        """Return whether this thread's connect must name its host first. `own` is its route as plain `localhost`."""

    def retain(
        self, program: TrappedProgram, delay_rule: str, fd: int, addresses: ConnectionAddresses, *, has_waited: bool
    ) -> None:
        """Keep a copy of the server's end until the request names a host. Its flow shows `delay_rule`, if any."""


@dataclass(frozen=True, slots=True, eq=False)
class EgressPlan:
    """How the C extension connects to an outside address, while `entry` is in the cache and `names` are unchanged."""

    entry: CachedDecision
    names: tuple[NameDependency, ...]
    flow: Flow
    #: The address that the program sees as its own, or None if that is the real one.
    source: bytes | None


class Decisions:
    """The routing decisions. Each is kept until the service table changes in a relevant way."""

    def __init__(self, table: Table, routes: Routes) -> None:
        self._table = table
        self._routes = routes
        # Both are keyed by program, destination and port.
        self._known: Final[dict[tuple[int, bytes, int], CachedDecision]] = {}
        self._plans: Final[dict[tuple[int, bytes, int], EgressPlan]] = {}
        #: Set by the extension for applications.
        self.localhost_urls: LocalhostUrls | None = None
        #: The version of the table's opened ports, on which `may_be_url` depends.
        self._openings = 0

    def decide(self, program: TrappedProgram, destination: bytes, port: int) -> Decision | Translate:
        """Return the decision for a connect, from the cache if possible.

        An entry outlives a table version if none of the `addresses` that it depends on has changed since: `generation`
        returns the version of an address's last change. Unless `virtual` is None, the entry also depends on whether the
        destination still counts as a virtual IP. Unless `names` is None, it depends on the destination's DNS names.
        """
        version = self._table.version()
        key = (program.number, destination, port)
        if is_loopback(destination) and (openings := self._table.openings_version()) != self._openings:
            self._openings = openings
            self._forget_loopback()
        if (cached := self._known.get(key)) is not None and not cached.may_meet_fault:
            valid_at_version, decision, dependencies, may_meet_fault, may_be_url = cached
            addresses, virtual, names = dependencies
            has_same_names = names is None or self._routes.names.use(names)
            if has_same_names and (virtual is None or virtual == (destination in self._routes.virtual)):
                if valid_at_version == version:
                    return decision
                if addresses is not None and max(map(self._table.generation, addresses)) <= valid_at_version:
                    self._known[key] = CachedDecision(version, decision, dependencies, may_meet_fault, may_be_url)
                    return decision
        decision, dependencies = self._routes.connect(program.caller, destination, port)
        if isinstance(decision, Reach) and self._leads_to_wrong_node(program, destination, port, decision):
            decision = Refuse(NO_LISTENER, service=decision.instances[0].label)
        urls = self.localhost_urls if is_loopback(destination) else None
        may_be_url = urls is not None and isinstance(decision, Reach) and urls.may_retain(program, port, decision)
        has_faults = self._table.has_faults()
        may_meet_fault = has_faults and self.fault_matcher.may_match(program.linked_caller, destination, port)
        if len(self._known) >= _MAX_DECISIONS:
            self.forget()
        self._known[key] = CachedDecision(version, decision, dependencies, may_meet_fault, may_be_url)
        return decision

    def _leads_to_wrong_node(self, program: TrappedProgram, destination: bytes, port: int, reach: Reach) -> bool:
        """Return whether a node that has bound its own hostname at this port calls another that does not listen yet.

        That hostname would fall back to the rest of the name, so the node would join itself, and split its cluster.
        """
        if not reach.is_redirected or (TCP, port) not in program.hostname_ports.addresses:
            return False
        node = redirects.to_instance(self._table, destination)
        if node is None or node.vip != program.identity.vip:
            return False
        return node.programs.isdisjoint((row.host, row.program) for row in reach.instances)

    def may_meet_fault(self, program: TrappedProgram, destination: bytes, port: int) -> bool:
        """Return whether an injected fault may apply to the connect that `decide` has just decided."""
        entry = self._known.get((program.number, destination, port))  # the standby process decides without the cache
        return entry is not None and entry.may_meet_fault

    @cached_property
    def fault_matcher(self) -> FaultMatcher:

        return FaultMatcher(self._table, self._routes.names)

    def _forget_loopback(self) -> None:
        for key in [key for key in self._known if is_loopback(key[1])]:
            del self._known[key]

    def decide_for_proxy(self, program: TrappedProgram, proxy: ProxyServer, address: bytes) -> Decision | Translate:
        """Decide as if the program had no allow list, and connected to its proxy's address itself."""
        caller = Caller(program.identity, program.options.egress, program=program.number)
        if is_loopback(address):  # the machine's, as with `--host-port`
            return route_address(caller, Lookup(address, proxy.port, TCP), self._table.policy.access())
        return self._routes.connect(caller, address, proxy.port, name="" if proxy.address else proxy.host)[0]

    def is_resolved_and_direct(self, program: TrappedProgram, address: bytes, port: int) -> bool:
        """Return whether DNS has given the program this address, and only the host's own routes could lead there.

        A denial counts too, because a resolver may try another port than the allowed one. Raises OSError.
        """
        if program.options.egress == "gateway" or program.options.proxies.used is not None:
            return False
        if not self._table.grants.at(grantee(program.number, program.container), address).slots:
            return False
        decision = self.decide(program, address, port)
        return isinstance(decision, Direct) or (isinstance(decision, Deny) and decision.outside)

    def entry(self, program: TrappedProgram, destination: bytes, port: int) -> CachedDecision:
        """Return the cache's entry for the decision that `decide` has just returned."""
        return self._known[program.number, destination, port]

    def depends_on_routes(self, destination: bytes) -> bool:
        """Return whether the host's routes may change a decision for this address, without a change of the table."""
        return self._routes.virtual.depends_on_routes(destination)

    def keep_plan(self, program: TrappedProgram, destination: bytes, port: int, plan: EgressPlan) -> None:
        self._plans[program.number, destination, port] = plan

    def forget_plans(self, program: TrappedProgram) -> None:
        for key in [key for key in self._plans if key[0] == program.number]:
            del self._plans[key]

    def trust_direct_path(self, program: TrappedProgram, port: int, decision: DirectFirst) -> Callable[[], object]:
        """Take the pod network out of a cached decision, which leaves a `Reach`. Returns a function that undoes it."""
        key = program.number, decision.destination, port
        if (cached := self._known.get(key)) is not None and cached.decision is decision:
            plain = Reach(decision.instances, decision.destination, decision.source, decision.client, decision.verdicts)
            self._known[key] = cached._replace(decision=plain)
        return lambda: self._known.pop(key, None)

    def forget(self) -> None:
        """Empty the cache, because it is full or a program's tags or allow list have changed."""
        self._known.clear()
        self._plans.clear()


class Rotation(NamedTuple):
    """The cached order for each round-robin turn, or None until it is known. Valid while all hosts respond.

    `orders` is empty if they depend on more than the turn. `reach`, the routing decision, is stored to keep its id().
    """

    reach: Reach
    service: tuple[bytes, int]
    orders: list[Sequence[Service] | None]
    has_ipv6_host: bool
    prepared: balance.PreparedOrder | None


class ProgramBalancer(Balancer):
    """A balancer that also fills in the rotations that the C extension reads."""

    def __init__(self, hosts: Hosts, connections: OpenConnections) -> None:
        super().__init__(hosts, connections)
        #: The rotations by program number and by the id() of its routing decision.
        self._rotations: Final = BoundedDict[tuple[int, int], Rotation](_MAX_ROTATIONS, evict_all=True)

    def order(self, reach: Reach, program: TrappedProgram) -> Sequence[Service]:
        """Return the instances in the order in which this program's connect() tries them."""
        has_silent_hosts = bool(self._hosts.silent())
        known = None if has_silent_hosts else self._rotations.get((program.number, id(reach)))
        turn = self.turns.get(known.service, 0) if known else 0
        if known and known.prepared and (ordered := known.prepared.order(turn, self._random)):
            return self._remember(known, ordered)
        rows = reach.instances
        check = program.options.health
        if check is not None and check.kind == COMMAND and is_loopback(reach.destination):
            # A health check such as `curl localhost` must reach this instance, and no other.
            rows = [row for row in rows if not row.remote and row.program == program.number] or rows
        # All instances can be drained only if a program connects to its own address (model.routing.resolve).
        chosen = self.order_for(rows, program.identity.vip, program.number) or rows
        if len(reach.instances) > 1 and not has_silent_hosts:
            self._remember(self._rotation(reach, program, rows, chosen), chosen)
        return chosen

    def _remember(self, rotation: Rotation, ordered: Sequence[Service]) -> Sequence[Service]:
        if rotation.orders:
            rotation.orders[self.turns.get(rotation.service, 0) % len(rotation.orders)] = ordered
        return ordered

    def _rotation(
        self, reach: Reach, program: TrappedProgram, rows: Sequence[Service], ordered: Sequence[Service]
    ) -> Rotation:
        key = program.number, id(reach)
        if key not in self._rotations:
            service = rows[0].vip, rows[0].port
            is_one_service = all((row.vip, row.port) == service for row in rows)
            prepared = balance.prepare(rows, program.identity.vip) if is_one_service else None
            turns = prepared.period if prepared and prepared.period * len(rows) <= _MAX_ROWS else 0
            has_ipv6_host = any(":" in row.real[0] for row in ordered)
            self._rotations[key] = Rotation(reach, service, [None] * turns, has_ipv6_host, prepared)
        return self._rotations[key]
