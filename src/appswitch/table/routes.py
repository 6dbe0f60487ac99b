"""Where a TCP connect goes: the model's decision, from what the table holds now."""

from __future__ import annotations

from collections.abc import Callable

from appswitch.model.containers import sandbox
from appswitch.model.containers.container import Container
from appswitch.model.identity import Identity
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import cluster_ip
from appswitch.model.routing.resolve import Decision, resolve, where
from appswitch.model.service import TCP, Service
from appswitch.table.store import Table


def decide(
    table: Table,
    client: Identity,
    container: Container | None,
    destination: bytes,
    port: int,
    *,
    access: Access | None = None,
    is_live: Callable[[Service], bool] | None = None,
) -> tuple[Decision, tuple[bytes, ...]]:
    """The decision, and the addresses by whose generations it is valid. `is_live` leaves rows out."""
    vip, shown = where(client, destination)
    rows, known = table.lookup(vip, port, client=client)
    rows, access, sandboxes = list(filter(is_live, rows)), access or table.policy.access(), table.sandboxes
    if vip == client.vip:
        rows = sandboxes.visible(client, container, rows, shown)
    elif not known and (target := sandboxes.at(destination, own := sandboxes.of(container))) is not None:
        rows = [
            row
            for row in filter(is_live, table.lookup(target.vip, port, client=client)[0])
            if sandboxes.owns(target, row)
        ]
        found = sandbox.resolve(client, own, target, (destination, port), TCP, rows, access)
        if isinstance(found, sandbox.Routed) and sandbox.direct_source(client, own, target, destination):
            found = cluster_ip.NoListener(found.service, found.verdict)
        return found, (vip, target.vip)
    elif not known and cluster_ip.applies_to(own) and (service := table.cluster_ips.get(destination, port)):
        return service, (vip,)
    return resolve(client, destination, port, rows, known=known, access=access), (vip,)
