"""Interprets a name as a container resolves it: by its engine's hosts entries, and below its engine's DNS domains.

The *engine domains* are the search domains for which the engine's own DNS server answers, such as `svc.cluster.local`.
All inputs come from the engine's settings (`features/containers/engines/name_sources.py`), so a container cannot change
them by editing its /etc/hosts or resolv.conf.
"""

from collections.abc import Sequence

from appswitch.model.address import unpack
from appswitch.model.containers.container import Container

#: The domain below which Podman's DNS server has the names of containers.
PODMAN_DOMAIN = "dns.podman"
_SERVICES = "svc."


def cluster_domains(search: Sequence[str]) -> list[str]:
    """Return those of a pod's search domains that belong to its cluster, in their order."""
    cluster = _cluster_domain(search)
    return [domain for domain in search if cluster and f".{domain}".endswith(f".{cluster}")]


def short_names(container: Container | None, name: str) -> list[str]:
    """Return the names that become `name` when a resolver appends an engine domain, the shortest first."""
    suffixes = () if container is None else (f".{domain}" for domain in container.engine_domains)
    return sorted((name.removesuffix(suffix) for suffix in suffixes if name.endswith(suffix)), key=len)


def service_name(container: Container, name: str) -> str | None:
    """Return a full DNS name as NAME.NAMESPACE.svc, or None if it is not among the Services of the pod's cluster."""
    cluster = _cluster_domain(container.engine_domains)
    return name.removesuffix(f".{cluster}") if cluster and name.endswith(f".{_SERVICES}{cluster}") else None


def is_in_cluster(container: Container | None, name: str) -> bool:
    """Return whether a pod asks for a name of its Kubernetes cluster, which the cluster's server passes to no other."""
    if container is None or not container.in_pod or not container.has_engine_names:
        return False
    cluster = _cluster_domain(container.search_domains)
    return bool(cluster) and name.endswith(f".{cluster}")


def is_on_internal_networks(container: Container | None) -> bool:
    """Return whether only its engine keeps a container inside, and therefore also decides on its lookups.

    As under runc, it must find those of its neighbours that only the engine knows.
    """
    if container is None or not container.plain or not container.attachments:
        return False
    return all(attached.internal for attached in container.attachments)


def hosts_names(container: Container | None, address: bytes) -> list[str]:
    """Return the names that the engine's entries in the container's /etc/hosts give to an address."""
    if container is None or not container.extra_hosts:
        return []
    text = unpack(address)
    return [name for name, listed in container.extra_hosts if listed == text]


def _cluster_domain(search: Sequence[str]) -> str:
    return next((domain.removeprefix(_SERVICES) for domain in search if domain.startswith(_SERVICES)), "")
