"""Remembers the part of a UDP conversation's route that does not depend on the sender's port.

A client such as a resolver opens a new socket for each exchange, and would pay for the same table reads and the same
policy check each time. Which programs have a socket for a datagram is never remembered: it is part of the key.
"""

from collections.abc import Hashable
from dataclasses import dataclass
from typing import NamedTuple

from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.policy.by_name import has_domains
from appswitch.model.routing.results import Decision, GoOutside, Reach
from appswitch.model.routing.route import Caller, Lookup
from appswitch.model.telemetry.flow import Flow
from appswitch.relay.packets.packets import FourTuple
from appswitch.relay.udp.conntrack import FlowParties, Hop, Owner
from appswitch.table.routes import Routes
from appswitch.table.store import Table
from appswitch.util.limits.bounded_dict import BoundedDict

#: The limit on remembered routes. Each takes about 2 KB.
MAX_ROUTES = 1024


class OutsideRoute(NamedTuple):
    """A decision to go outside, with the parties of its conversations and their record for `appswitch flows`."""

    decision: GoOutside
    parties: FlowParties
    record: Flow


@dataclass(slots=True)
class CachedRoute:
    """What the table says about a destination, and the containers that stand in for it (`Routes.detour`), if any."""

    lookup: Lookup
    detour: list[tuple[EngineNamespace, bytes]]
    #: Set by `RouteCache.decide`, if it holds for further conversations.
    decision: Decision | None = None
    outside: OutsideRoute | None = None


class Precedent(NamedTuple):
    """A conversation that `repeats.py` may repeat from other ports, its first datagram, and the decision on it."""

    parties: FlowParties
    sent: FourTuple
    reach: Reach
    at_engine_address: bool


class RouteCache:
    """The routes that were found since the service table last changed. Call `clear` when the programs change."""

    def __init__(self, table: Table, routes: Routes) -> None:
        self._table = table
        self._routes = routes
        self._version = -1
        #: Whether an injected fault was in force at that version of the table.
        self.has_faults = False
        self._cached = BoundedDict[Hashable, CachedRoute](MAX_ROUTES, evict_all=True)
        #: By the client's id, and the addresses and the server's port of a conntrack key.
        self.precedents = BoundedDict[tuple[Owner, bytes, bytes], Precedent](MAX_ROUTES, evict_all=True)

    def clear(self) -> None:
        self._cached.clear()
        self.precedents.clear()

    def refresh(self) -> bool:
        """Forget everything if the table has changed, and return whether it has. Call this before reading the table."""
        if (version := self._table.version()) == self._version:
            return False
        self._version = version
        self.has_faults = self._table.has_faults()
        self.clear()
        return True

    def get(self, key: Hashable) -> CachedRoute | None:
        if (route := self._cached.get(key)) is None or route.lookup.is_vip:
            return route
        # This follows the host's routes, which are not in the table.
        return route if route.lookup.virtual == (route.lookup.address in self._routes.virtual) else None

    def put(self, key: Hashable, caller: Caller, route: CachedRoute) -> None:
        if caller.egress == "gateway" and not route.lookup.is_vip:  # the relay learns of gateways after the table does
            return
        self._cached[key] = route

    def decide(self, caller: Caller, route: CachedRoute) -> Decision:
        """Decide on a route, and keep the decision in it unless that depends on the DNS names of the address."""
        decision = self._routes.decide(caller, route.lookup)
        to = route.lookup
        if to.is_vip or not (caller.needs_names or to.virtual or has_domains(self._table.policy.access())):
            route.decision = decision
        return decision

    def add_precedent(self, route: CachedRoute, sent: FourTuple, hop: Hop) -> None:
        """Note a conversation with the only local program at an address, if it is simple enough to be repeated."""
        flow = hop.flow
        reach = route.decision
        key = sent.key()
        # A subclass of `Reach` needs an audit entry for each conversation.
        if type(reach) is not Reach or len(reach.instances) > 1 or hop.rewrite is not None or len(flow.keys) > 2:
            return
        if flow.parties is None or flow.parties.client is flow.parties.server:
            return
        self.precedents[flow.owner, key[:-4], key[-2:]] = Precedent(flow.parties, sent, reach, flow.at_engine_address)
