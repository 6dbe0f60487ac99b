"""Decides which names of containers a client sees. Those that their engine keeps apart must not see each other's.

A `plain` container has no `appswitch.*` label, and its `owner` is its Compose project or Kubernetes namespace.
"""

from appswitch.model.containers import detours, engine_tags
from appswitch.model.containers.container import Container
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.identity import Identity, Tags
from appswitch.model.policy.groups import check
from appswitch.model.service import TCP
from appswitch.table.store import Table


def is_hidden(table: Table, client: Identity, container: Container, vip: bytes) -> bool:
    """Return whether a container must not see the names of this virtual IP."""
    holders = table.engine_namespaces.under(vip)
    is_scoped = bool(container.access)
    if is_scoped and holders and all(_is_other_project(container, engine_namespace) for engine_namespace in holders):
        return True
    own = table.engine_namespaces.of(container)
    return _is_separated(table, client, vip) and not any(
        detours.connects(own, engine_namespace) for engine_namespace in holders
    )


def stays_on_host(table: Table, client: Identity, container: Container | None, vip: bytes) -> bool:
    """Return whether a virtual IP is that of a local service (`local_services.py`) for this client."""
    if container is None or not container.has_local_services:
        return False
    holders = table.engine_namespaces.under(vip)
    return any(table.local_services.applies(client, container, holder.name, holder.tags) for holder in holders)


def is_stopped_here(table: Table, client: Identity, container: Container | None, name: str, vip: bytes) -> bool:
    """Return whether `name` or its virtual IP means a local service, and only other hosts have that virtual IP."""
    if container is None or not container.has_local_services or table.own_claims(vip):
        return False
    is_own_service = table.local_services.applies(client, container, name, client.tags)
    return is_own_service or stays_on_host(table, client, container, vip)


def sees_short_name(table: Table, client: Identity, container: Container | None, target: EngineNamespace) -> bool:
    """Return whether the client may call `target` by its name without the project."""
    # In Kubernetes a container's name is not an address, so it must not stand in for a missing Service.
    if target.pod and container is not None and container.in_pod and container.plain:
        return False
    return not _is_other_project(container, target) and _may_reach(table, client, container, target)


def _is_other_project(container: Container | None, target: EngineNamespace) -> bool:
    """Return whether `target` is in another project and only one side is scoped, so that no tags separate them."""
    if container is None or not (container.plain and target.plain and container.owner and target.owner):
        return False
    is_scoped = bool(container.access)
    target_is_scoped = bool(engine_tags.values(target.tags, engine_tags.ACCESS))
    return container.owner != target.owner and is_scoped != target_is_scoped


def _is_separated(table: Table, client: Identity, vip: bytes) -> bool:
    """Return whether the engines' networks separate the client from everything at a virtual IP."""

    def all_apart(servers: list[Tags]) -> bool:
        return all(engine_tags.isolation_reason(client.tags, tags) is not None for tags in servers)

    return (
        vip != client.vip
        and all_apart([engine_namespace.tags for engine_namespace in table.engine_namespaces.under(vip)] or [()])
        and all_apart([row.tags for row in table.under(vip)])
    )


def _may_reach(table: Table, client: Identity, container: Container | None, target: EngineNamespace) -> bool:
    """Return whether the networks allow the connection, and either the groups or the policy for some port do."""
    if target.vip == client.vip:
        return True
    routed = detours.connects(table.engine_namespaces.of(container), target)
    if not routed and engine_tags.isolation_reason(client.tags, target.tags) is not None:
        return False
    if check(client.tags, target.tags).allowed:
        return True
    access = table.policy.access()
    client_party = access.party(client)
    server_party = target.party(access)
    ports = {(0, TCP), *((row.port, row.proto) for row in table.under(target.vip))}
    return any(access.verdict(client_party, server_party, *port, routed=routed).allowed for port in ports)
