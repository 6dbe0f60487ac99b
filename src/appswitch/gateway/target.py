"""The service behind one of a gateway's ports: which of its instances a client tries, and in which order."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from appswitch.gateway.context import Context
from appswitch.model import publication, states
from appswitch.model.address import is_v4, unpack
from appswitch.model.flow import Flow, refusal_reason
from appswitch.model.publication import Publication
from appswitch.model.service import Service
from appswitch.peer.balancer import Balancer


class Target:
    def __init__(self, context: Context) -> None:
        self._context = context
        self._held: Sequence[Publication] = ()
        self._rows: dict[bool, list[Service]] = {}
        self._as_of = self._generation = -1
        self._served: set[bool] = set()
        self._balancer = Balancer(context.hosts, context.connections, prefer_local=False)

    def lead_to(self, held: Sequence[Publication]) -> None:
        self._held, self._as_of, self._generation = held, -1, -1

    def is_served(self, *, v4: bool) -> bool:
        """Whether any instance takes new clients of this family. Cheap while only other services change."""
        if self._generation != (generation := self._context.table.generation(self._held[0].vip)):
            self._refresh()
            self._served = {family for family, rows in self._rows.items() if any(r.state in states.OPEN for r in rows)}
            self._generation = generation
        return v4 in self._served

    def instances(self, client: bytes) -> list[Service]:
        """All for this client's family; the same list until the table changes."""
        self._refresh()
        return self._rows[is_v4(client)]

    def _refresh(self) -> None:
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

    def _flow(self, client: bytes) -> Flow:
        first = self._held[0]
        name = next(iter(self._context.table.names_of(first.vip) or ()), None)
        return Flow(unpack(client), None, name, unpack(first.vip), first.port.inner, first.port.proto)

    def order(self, client: bytes) -> list[Service]:
        """Those that policy allows it. When there is none, that is recorded."""
        context = self._context
        instances = self.instances(client)
        rows = [row for row in instances if row.state in states.OPEN]
        if not rows:
            context.counters.add("gateway_refused")
            context.flows.add(self._flow(client).refused(refusal_reason(instances)))
            return []
        rows = context.flows.admit_outsider(client, rows, context.before_rules)
        if not rows:
            return []
        ordered = self._balancer.order_for(rows, client)
        self._balancer.count(ordered)
        return list(ordered)
