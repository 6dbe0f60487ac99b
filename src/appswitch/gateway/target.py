"""The service behind one of a gateway's ports: which of its instances a client tries, and in which order."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from appswitch.gateway.context import Context
from appswitch.model import publication, states
from appswitch.model.address import is_v4, unpack
from appswitch.model.flow import Flow
from appswitch.model.publication import Publication
from appswitch.model.service import Service
from appswitch.peer.balancer import Balancer


class Target:
    def __init__(self, context: Context) -> None:
        self._context = context
        self._held: Sequence[Publication] = ()
        self._rows: dict[bool, list[Service]] = {}
        self._as_of = -1
        self._balancer = Balancer(context.hosts, context.connections)

    def lead_to(self, held: Sequence[Publication]) -> None:
        self._held, self._as_of = held, -1

    def instances(self, client: bytes) -> list[Service]:
        """All for this client's family; the same list until the table changes."""
        table = self._context.table
        if self._as_of != (version := table.version()):
            first, own = self._held[0], self._context.hosts.node.host
            rows, _ = table.lookup(first.vip, first.port.inner, first.port.proto)
            access = table.policy.access()
            choose = partial(
                publication.instances,
                self._held,
                rows,
                own,
                cannot_publish=lambda host: "gateways" not in access.capabilities(host),
            )
            self._rows = {v4: choose(v4=v4) for v4 in (False, True)}
            self._as_of = version
        return self._rows[is_v4(client)]

    def _flow(self, client: bytes) -> Flow:
        first = self._held[0]
        name = next(iter(self._context.table.names_of(first.vip) or ()), None)
        return Flow(unpack(client), None, name, unpack(first.vip), first.port.inner, first.port.proto)

    def order(self, client: bytes) -> list[Service]:
        """Those that policy allows it. When there is none, that is recorded."""
        context = self._context
        rows = [row for row in self.instances(client) if row.state in states.OPEN]
        if not rows:
            context.counters.add("gateway_refused")
            context.flows.add(self._flow(client).refused())
            return []
        rows = context.flows.admit_outsider(client, rows, context.before_rules)
        if not rows:
            return []
        ordered = self._balancer.order_for(rows, client)
        self._balancer.count(ordered)
        return list(ordered)
