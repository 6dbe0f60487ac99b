"""Decides for which names the service table answers a container, although its engine's DNS server may know them."""

from appswitch.model.containers import engine_tags
from appswitch.model.containers.container import DEFAULT_BRIDGES, Container
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.identity import Identity
from appswitch.table.containers.name_visibility import stays_on_host
from appswitch.table.names import exact_match
from appswitch.table.store import Table


def overrides_engine(table: Table, name: str, client: Identity, container: Container) -> bool:
    """Return whether to override the engine's DNS with the virtual IP, for balancing, health or remote instances."""
    match = None if container.in_pod else exact_match(table, name, client, container)
    client_namespace = table.engine_namespaces.of(container)
    if match is None or client_namespace is None:
        return False
    # On a default bridge the engine resolves no container's name, so any answer of its servers is an outside name.
    networks = _networks(client_namespace) - (DEFAULT_BRIDGES if container.plain else frozenset())
    neighbours = [
        engine_namespace
        for engine_namespace in table.engine_namespaces.under(match.vip)
        if not (engine_namespace.host or engine_namespace.pod)
        and networks & _networks(engine_namespace)
        and engine_tags.isolation_reason(client.tags, engine_namespace.tags) is None
    ]
    if not neighbours:
        return False
    if not all(engine_namespace.plain for engine_namespace in neighbours):
        return True
    is_on_other_hosts = any(claim.host for claim in table.claims(match.vip))
    return is_on_other_hosts and not stays_on_host(table, client, container, match.vip)


def _networks(engine_namespace: EngineNamespace) -> set[str]:
    return {
        attachment.network
        for attachment in engine_namespace.attachments
        if attachment.network and not attachment.isolated
    }
