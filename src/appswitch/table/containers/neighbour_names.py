"""Finds what an engine's DNS server would answer for the names of containers and pods that run under AppSwitch."""

from collections.abc import Iterator

from appswitch.model.address import pack, unpack
from appswitch.model.containers import engine_dns
from appswitch.model.containers.container import DEFAULT_BRIDGES, Container
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.routing.cluster_ip import ClusterIp
from appswitch.table.store import Table


def addresses(table: Table, container: Container, name: str) -> list[str]:
    """Return the addresses that a name has for a container, if it leads only to programs under AppSwitch."""
    if (own := table.engine_namespaces.of(container)) is None:
        return []
    if container.in_pod:
        return list(dict.fromkeys(_cluster_ips(table, own, engine_dns.service_name(container, name))))
    networks = sorted({attached.network for attached in own.attachments} - DEFAULT_BRIDGES - {""})
    # The alias of a link hides any container of that name, even if the link's target is not under AppSwitch.
    if links := [(on, target) for on, alias, target in container.link_aliases if alias == name and on in networks]:
        return next(filter(None, (list(_containers(table, own, *link)) for link in links)), [])
    found: list[str] = []
    for network in networks:
        # Docker also resolves NAME.NETWORK.
        for short_name in {name, name.removesuffix(f".{network.lower()}"), *engine_dns.short_names(container, name)}:
            found += _containers(table, own, network, short_name)
        if found:  # an engine answers from one network
            break
    return list(dict.fromkeys(found))


def has_only_pods(table: Table, own: EngineNamespace, service: ClusterIp) -> bool:
    """Return whether no endpoint of a Service is outside AppSwitch, for a client in `own`."""
    return all(table.engine_namespaces.at(address, own) is not None for address, _ in service.endpoints)


def _cluster_ips(table: Table, own: EngineNamespace, name: str | None) -> Iterator[str]:
    for address, service in table.cluster_ips.named(name) if name else ():
        if has_only_pods(table, own, service):
            yield unpack(address)


def _containers(table: Table, own: EngineNamespace, network: str, name: str) -> Iterator[str]:
    """Yield the addresses of the containers that have a name on one of the client's networks."""
    for other in table.engine_namespaces.with_engine_name(name):
        if {(network, name), ("", name)}.isdisjoint(other.engine_names):
            continue
        for attached in other.attachments:
            if attached.network == network and table.engine_namespaces.at(pack(attached.address), own) == other:
                yield attached.address
