"""Reads from the service table what `model.routing.route` needs to decide where a connection goes, and calls it.

A destination is a program's virtual IP, an address of a *sandbox* (a container's or pod's network namespace), or an
outside address. `lookup` finds out which, `decide` applies routing and policy, and `connect` does both for TCP.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from appswitch.linux.routes import is_routed
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import cluster_ip
from appswitch.model.routing.cluster_ip import Translate
from appswitch.model.routing.egress import Virtual
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.model.routing.results import Decision
from appswitch.model.routing.route import Caller, Lookup, route
from appswitch.model.service import TCP, Service
from appswitch.table.store import Table


class Dependencies(NamedTuple):
    """Tells a caller that caches a decision when to discard it."""

    #: Discard it when `Table.generation`, a change counter, moves for one of these. None means after any table write.
    addresses: Sequence[bytes] | None
    #: Discard it when `address in Routes.virtual`, which follows the host's routes, differs from this. None: never.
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
        """Decide a TCP connect, ignoring listeners that fail `is_live`. `access` overrides the current policy."""
        table, client = self._table, caller.identity
        vip, visible_address = vip_and_destination(client, address)
        rows, vip_exists = table.lookup(vip, port, client=client)
        if vip == client.vip:  # containers can share a virtual IP, but not see each other's loopback
            rows = table.sandboxes.visible(client, caller.container, rows, visible_address)
        destination = self.lookup(caller, address, port, TCP, list(filter(is_live, rows)), known=vip_exists)
        if destination.target is not None:  # a sandbox's address: use that sandbox's listeners
            rows = table.lookup(destination.target.vip, port, client=client)[0]
            destination = destination._replace(
                rows=[row for row in filter(is_live, rows) if table.sandboxes.owns(destination.target, row)]
            )
        decision = self.decide(caller, destination, access)
        if destination.is_vip:
            return decision, Dependencies((vip,))
        addresses = [vip]
        if caller.container is not None:
            addresses.append(client.vip)  # a change of the caller's sandbox is recorded under its virtual IP
        if destination.target is not None:
            addresses.append(destination.target.vip)
        dependencies = Dependencies(None if caller.egress == "gateway" else addresses, destination.virtual)
        if (
            destination.target is None
            and cluster_ip.applies_to(destination.caller_sandbox)
            and (service := table.cluster_ips.get(address, port))
        ):
            return Translate(service, decision), dependencies  # a Kubernetes ClusterIP: the caller picks an endpoint
        return decision, dependencies

    def lookup(
        self, caller: Caller, address: bytes, port: int, protocol: int, rows: Sequence[Service] = (), *, known: bool
    ) -> Lookup:
        """Classify a destination. `rows` and `known` (whether it is a virtual IP in use) come from `Table.lookup`.

        If the result has a `target`, the sandbox with that address, the caller must fill in that sandbox's `rows`.
        """
        if known or vip_and_destination(caller.identity, address)[0] == caller.identity.vip:
            return Lookup(address, port, protocol, rows, is_vip=True)
        caller_sandbox = self._table.sandboxes.of(caller.container)
        target = self._table.sandboxes.at(address, caller_sandbox)
        gateways = self._gateways() if caller.egress == "gateway" else ()
        return Lookup(address, port, protocol, (), False, caller_sandbox, target, address in self.virtual, gateways)

    def decide(self, caller: Caller, to: Lookup, access: Access | None = None) -> Decision:
        return route(caller, to, access or self._table.policy.access())
