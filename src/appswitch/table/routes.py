"""Gathers the inputs of the routing decision from the table. This is the only caller of `model.routing.route`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from appswitch.linux.routes import is_routed
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import cluster_ip
from appswitch.model.routing.cluster_ip import Translate
from appswitch.model.routing.egress import Virtual
from appswitch.model.routing.resolve import where
from appswitch.model.routing.results import Decision
from appswitch.model.routing.route import Caller, Lookup, route
from appswitch.model.service import TCP, Service
from appswitch.table.store import Table


class Dependencies(NamedTuple):
    """What a cached decision depends on."""

    #: The addresses whose generations cover it. None: any write to the table may outdate it.
    addresses: Sequence[bytes] | None
    #: `Lookup.virtual`, which follows the host's routes instead of the table. None if it does not matter.
    virtual: bool | None = None


class Routes:
    """The routing decisions of one process. `gateways` returns the egress gateways, including drained ones."""

    def __init__(self, table: Table, virtual_range: str, gateways: Callable[[], Sequence[Service]]) -> None:
        self._table, self._gateways = table, gateways
        self.virtual = Virtual(virtual_range, is_routed)

    def connect(
        self,
        caller: Caller,
        address: bytes,
        port: int,
        *,
        access: Access | None = None,
        is_live: Callable[[Service], bool] | None = None,
    ) -> tuple[Decision | Translate, Dependencies]:
        """Decide a TCP connect. Rows that fail `is_live` are ignored."""
        table, client = self._table, caller.identity
        vip, shown = where(client, address)
        rows, known = table.lookup(vip, port, client=client)
        if vip == client.vip:
            rows = table.sandboxes.visible(client, caller.container, rows, shown)
        to = self.lookup(caller, address, port, TCP, list(filter(is_live, rows)), known=known)
        if to.target is not None:
            rows = table.lookup(to.target.vip, port, client=client)[0]
            to = to._replace(rows=[row for row in filter(is_live, rows) if table.sandboxes.owns(to.target, row)])
        decision = self.decide(caller, to, access)
        if to.known:
            return decision, Dependencies((vip,))
        addresses = [vip]
        if caller.container is not None:
            addresses.append(client.vip)  # covers its own sandbox
        if to.target is not None:
            addresses.append(to.target.vip)
        dependencies = Dependencies(None if caller.egress == "gateway" else addresses, to.virtual)
        if to.target is None and cluster_ip.applies_to(to.own) and (service := table.cluster_ips.get(address, port)):
            return Translate(service, decision), dependencies
        return decision, dependencies

    def lookup(
        self, caller: Caller, address: bytes, port: int, protocol: int, rows: Sequence[Service] = (), *, known: bool
    ) -> Lookup:
        """Complete the result of `Table.lookup`. If there is a `target`, the caller must fill in its rows."""
        if known or where(caller.identity, address)[0] == caller.identity.vip:
            return Lookup(address, port, protocol, rows, known=True)
        own = self._table.sandboxes.of(caller.container)
        target = self._table.sandboxes.at(address, own)
        gateways = self._gateways() if caller.egress == "gateway" else ()
        return Lookup(address, port, protocol, (), False, own, target, address in self.virtual, gateways)

    def decide(self, caller: Caller, to: Lookup, access: Access | None = None) -> Decision:
        return route(caller, to, access or self._table.policy.access())
