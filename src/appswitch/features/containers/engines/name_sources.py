"""Records where a starting container's names come from, by its engine's settings and never by its own files.

An allow list believes only these resolvers and hosts entries (`model/containers/engine_dns.py`). The container's own
names are recorded too, so that a neighbour with a list can resolve them without a query that might leave the host.

For example, if `api.example.com` is on the list, `--add-host api.example.com:192.0.2.7` allows that address, but the
same line in the container's own /etc/hosts does not.

A listed name is resolved by a server that the engine has given to the container: Docker's or Podman's own, those of
`--dns`, or those of the pod, such as a node-local cache. If the container sends its query to any other server, as with
`dig @192.0.2.53`, the switch asks the host's resolvers instead. The switch does the same if the engine's choice is a
server that itself runs in a container under AppSwitch.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from appswitch.dns import resolv_conf
from appswitch.features.containers.engines import docker, networks
from appswitch.features.containers.engines.facts import Facts
from appswitch.linux.network import addresses
from appswitch.model import domains
from appswitch.model.address import pack, unpack
from appswitch.model.containers import engine_dns
from appswitch.model.containers.container import DOCKER_BRIDGE, DOCKER_DNS, Attachment, Container

#: In place of an address in --add-host, this means the host.
_HOST_GATEWAY = "host-gateway"
#: Podman adds these entries to each container's hosts file.
_PODMAN_HOSTS = ("host.containers.internal", _HOST_GATEWAY), ("host.docker.internal", _HOST_GATEWAY)
#: The most names of one container that are recorded. They are sent to all hosts.
_MAX_NAMES = 64


def describe(container: Container, facts: Facts, own_resolv_conf: bytes, *, has_list: bool) -> Container:
    """Return the container's record with the sources of its names. Raises OSError.

    `own_resolv_conf` is the file that it starts with, which only decides how its denied lookups are reported.
    """
    own_search = resolv_conf.parse(own_resolv_conf.decode(errors="replace")).search or ()
    engine_domains = engine_dns.cluster_domains(_names(facts.search_domains))
    if facts.engine == "podman" and facts.engine_dns:
        engine_domains = [engine_dns.PODMAN_DOMAIN]
    return container._replace(
        given_resolvers=_resolvers(facts, container.attachments),
        search_domains=_names(own_search),
        engine_domains=engine_domains,
        extra_hosts=list(_extra_hosts(facts, container.attachments)) if has_list else (),
        engine_names=engine_names(facts.names, facts.engine),
        link_aliases=list(_link_aliases(facts)),
        docker_folder=facts.folder if facts.engine == "docker" else "",
    )


def engine_names(names: Iterable[Sequence[str]], engine: str) -> list[tuple[str, str]]:
    """Convert `Facts.names` to `Container.engine_names`."""
    valid = (
        (network and networks.tag_value(network, engine), name) for network, text in names for name in _names([text])
    )
    return list(dict.fromkeys(valid))[:_MAX_NAMES]


def _link_aliases(facts: Facts) -> Iterator[tuple[str, str, str]]:
    for network, alias, target in facts.links:
        for name in _names([alias]):
            yield networks.tag_value(network, facts.engine), name, target.lower()


def _resolvers(facts: Facts, attachments: Sequence[Attachment]) -> list[str] | None:
    """Return the DNS servers that the engine's settings give the container, or None if they are not known."""
    if facts.engine == "docker":
        return [DOCKER_DNS] if facts.engine_dns else _addresses(facts.upstreams)
    if facts.engine == "podman":  # its DNS server listens at the host's address on each network
        return [*(_host_addresses(attachments) if facts.engine_dns else ()), *_addresses(facts.upstreams)]
    return None if facts.resolvers is None else _addresses(facts.resolvers)


def _extra_hosts(facts: Facts, attachments: Sequence[Attachment]) -> Iterator[tuple[str, str]]:
    """Yield each name and address of the engine's hosts entries, except those that no name can allow."""
    for text, target in (*facts.extra_hosts, *(_PODMAN_HOSTS if facts.engine == "podman" else ())):
        found = _addresses(_host_gateways(facts, attachments) if target == _HOST_GATEWAY else [target.strip("[]")])
        for name in _names([text]):
            yield from ((name, address) for address in found if domains.may_stand_for(pack(address), exact=True))


def _host_gateways(facts: Facts, attachments: Sequence[Attachment]) -> list[str]:
    """Return the addresses for `host-gateway`: the host's on Docker's default bridge, or on Podman's networks."""
    if facts.engine != "docker":
        return _host_addresses(attachments)
    bridges = (network for network in docker.networks(Path(facts.folder)) or () if network.name == DOCKER_BRIDGE)
    subnets = [Attachment(str(subnet[0]), subnet.prefixlen) for bridge in bridges for subnet in bridge.subnets]
    return docker.configured_host_gateways() or _host_addresses(subnets)


def _host_addresses(attachments: Sequence[Attachment]) -> list[str]:
    """Return the host's own addresses on the networks of these attachments."""
    own = (each.address for each in addresses.assigned(tentative=True) if not each.link_local)
    return [address for address in own if any(attached.is_on_link(pack(address)) for attached in attachments)]


def _addresses(texts: Iterable[str]) -> list[str]:
    """Return those of the texts that are IP addresses, in their usual form and without a zone."""
    valid = []
    for text in texts:
        with suppress(ValueError):
            valid.append(unpack(pack(text.partition("%")[0])))
    return valid


def _names(texts: Iterable[str]) -> list[str]:
    """Return those of the texts that are DNS names, normalized."""
    return [name for text in texts if domains.is_name(name := text.lower().removesuffix("."))]
