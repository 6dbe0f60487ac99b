"""Maps each ClusterIP and port to its endpoints, by kube-proxy's rules. The input is the API's JSON."""

from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from appswitch.model.routing import cluster_ip

Object = Mapping[str, Any]
#: Maps "ADDRESS PORT" to the Service's name and its endpoints, in the same form. See `cluster_ip.parse`.
Entries = dict[str, tuple[str, tuple[str, ...]]]

_SERVICE_NAME, _OTHER_PROXY = "kubernetes.io/service-name", "service.kubernetes.io/service-proxy-name"


class KubernetesService(NamedTuple):
    name: str
    addresses: tuple[str, ...]  # empty if it has no ClusterIP, or is left to another proxy
    ports: dict[str, int]  # its TCP ports, by name
    node_local: bool  # internalTrafficPolicy: Local


class SliceEndpoint(NamedTuple):
    """A Service's backend. `draining` means terminating but still serving. `hinted` means it has topology hints."""

    address: str
    node: str
    ready: bool
    draining: bool
    hinted: bool


class EndpointSlice(NamedTuple):
    """An EndpointSlice. `service` is NAMESPACE/NAME, and `family` is IPv4, IPv6 or FQDN."""

    service: str
    family: str
    ports: dict[str, int]
    endpoints: tuple[SliceEndpoint, ...]


def read_service(item: Object) -> KubernetesService:
    meta, spec = item["metadata"], item.get("spec") or {}
    addresses = tuple(each for each in spec.get("clusterIPs") or () if each != "None")
    if spec.get("sessionAffinity", "None") != "None" or _OTHER_PROXY in (meta.get("labels") or {}):
        addresses = ()
    name = f"{meta['name']}.{meta['namespace']}.svc"
    return KubernetesService(name, addresses, _tcp_ports(spec), spec.get("internalTrafficPolicy") == "Local")


def read_slice(item: Object) -> EndpointSlice:
    meta = item["metadata"]
    service = f"{meta['namespace']}/{(meta.get('labels') or {}).get(_SERVICE_NAME, '')}"
    endpoints = tuple(_read_endpoint(each) for each in item.get("endpoints") or () if each.get("addresses"))
    return EndpointSlice(service, item["addressType"], _tcp_ports(item), endpoints)


def _tcp_ports(owner: Object) -> dict[str, int]:
    ports = (each for each in owner.get("ports") or () if each.get("protocol", "TCP") == "TCP" and each.get("port"))
    return {each.get("name") or "": each["port"] for each in ports}


def _read_endpoint(item: Object) -> SliceEndpoint:
    """Parse an endpoint. With publishNotReadyAddresses, the control plane itself reports every endpoint as ready."""
    conditions = item.get("conditions") or {}
    ready, serving = (conditions.get(name) is not False for name in ("ready", "serving"))
    draining = serving and bool(conditions.get("terminating"))
    return SliceEndpoint(item["addresses"][0], item.get("nodeName") or "", ready, draining, bool(item.get("hints")))


def entries(service: KubernetesService, slices: Collection[EndpointSlice], node: str) -> Entries:
    """Return the Service's ports that this node's switch handles itself. All others stay with kube-proxy."""
    handled: Entries = {}
    for address in service.addresses:
        family = "IPv6" if ":" in address else "IPv4"
        for name, port in service.ports.items():
            candidates = [
                (f"{endpoint.address} {each.ports[name]}", endpoint)
                for each in slices
                if each.family == family and name in each.ports
                for endpoint in each.endpoints
                if not service.node_local or endpoint.node == node
            ]
            ready = {target for target, endpoint in candidates if endpoint.ready}
            # If a Service has no ready endpoint, those that are terminating but still serve are used.
            usable = ready or {target for target, endpoint in candidates if endpoint.draining}
            if any(endpoint.hinted for _, endpoint in candidates) or (service.node_local and not usable):
                continue
            key, entry = f"{address} {port}", (service.name, tuple(sorted(usable)))
            try:
                cluster_ip.parse(key, entry)
            except ValueError:
                continue
            handled[key] = entry
    return handled
