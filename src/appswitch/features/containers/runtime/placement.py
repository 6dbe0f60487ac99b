"""Fits a new container among the running ones: resolves name conflicts, and shares a pod's address.

An *engine namespace* is the network namespace that the engine (Docker, Podman, containerd) made. Containers in the same
one, as in a pod, are *siblings*. A *plain* container has no appswitch.* label. A container is `private` if its loopback
is its engine namespace's own, and `exclusive` if its virtual IP is too. *Scoped* names are qualified by project or
namespace, and *flat* ones are not; a container's `alias` is its flat name. This module does no I/O.

A Compose service on the default bridge keeps its bare name while that is free. A flat name is hidden from the scoped
containers of other projects.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

from appswitch.features.containers.runtime.options import ContainerOptions, is_name
from appswitch.model.address import is_any, is_loopback, pack, unpack
from appswitch.model.containers import engine_tags
from appswitch.model.containers.container import DEFAULT_BRIDGES, Attachment, Container
from appswitch.model.identity import Identity, Refusal, check_address, check_name, check_tags
from appswitch.model.policy import groups

#: The address of the hostname in a container that has no address of its own.
_OWN_LOOPBACK = "127.0.1.1"

Running = Sequence[tuple[Identity, Container]]


class Placement(NamedTuple):
    """The request that registers the container, as `appswitch run` builds it, and the container's final record."""

    request: dict[str, Any]
    container: Container


def place(options: ContainerOptions, base: Container, running: Running) -> Placement:
    """Combine the user's options with `base`, the record of what the engine reports. Raises Refusal on a conflict."""
    request, ip = dict(options.request), options.request["ip"]
    container = base._replace(
        ports=options.ports,
        private=ip is None,
        exclusive=ip is None and not (options.name_given or options.owner),
        access=_access(options),
        engine_first=options.engine_first,
        table_first=options.table_first,
        plain=options.plain,
        alias=options.alias,
        group_ports=options.group_ports,
        inherits_list=options.inherits_list,
    )
    siblings = [(identity, other) for identity, other in running if other.engine_namespace == base.engine_namespace]
    if siblings:
        identity, sibling = siblings[0]
        if ip is not None and check_address(ip) != identity.vip:
            raise Refusal(
                f"it shares the network of {identity.label}, whose address is {unpack(identity.vip)}: leave --ip out"
            )
        if not sibling.in_pod:
            if options.plain:  # without settings of its own, it takes the identity of its sibling
                request |= {"name": identity.name, "tags": [f"{key}={value}" for key, value in identity.tags]}
                sibling = sibling._replace(engine_first=options.engine_first, table_first=options.table_first)
                return Placement(request, sibling._replace(id=base.id, inherits_list=options.inherits_list))
            ports = None if options.ports is None else sorted({*options.ports, *(sibling.ports or ())})
            container = container._replace(ports=ports, exclusive=sibling.exclusive)
        if identity.name != check_name(request["name"]):
            request["ip"] = unpack(identity.vip)
        container = container._replace(private=sibling.private, attachments=sibling.attachments or base.attachments)
    elif _keeps_flat_name(request, container, running):
        request["name"], container = container.alias, container._replace(alias="")
    if not options.name_given and (other := _name_conflict(request, container, running)) is not None:
        remedy = "" if container.access else ". `appswitch container install --names scoped` keeps them apart"
        raise Refusal(
            f"the name {check_name(request['name'])!r} is in use by {other.owner or 'another container'}: give "
            f"appswitch.name, the same to share its clients or another, or its own appswitch.tag.group{remedy}"
        )
    return Placement(request, container)


def _access(options: ContainerOptions) -> str:
    """Return the value of the access tag, which says who may connect. It is "" without scoped names."""
    if not options.scoped:
        return ""
    return engine_tags.PUBLIC if options.name_given or options.request["ip"] else engine_tags.MEMBERS


def _keeps_flat_name(request: dict[str, Any], container: Container, running: Running) -> bool:
    """Return whether a service is only on the default bridge, which belongs to no project, and its alias is free."""
    networks = {each.network for each in container.attachments}
    if not (container.alias and networks and networks <= DEFAULT_BRIDGES and is_name(container.alias)):
        return False
    has_replica = any(identity.name == check_name(request["name"]) for identity, _ in running)
    return not has_replica and _name_conflict(request | {"name": container.alias}, container, running) is None


def _name_conflict(request: dict[str, Any], container: Container, running: Running) -> Container | None:
    """Return a running container of another owner whose service this one would accidentally join, or None."""
    name, tags = check_name(request["name"]), check_tags(request["tags"])
    for identity, other in running:
        if other.owner != container.owner and identity.name == name and groups.check(tags, identity.tags).allowed:
            return other
    return None


def is_own_upstream(upstreams: Sequence[str], attachments: Sequence[Attachment]) -> bool:
    """Return whether one of these DNS servers is at the container's loopback or at one of its engine's addresses."""
    own = {pack(each.address) for each in attachments}
    servers = (pack(each.partition("%")[0]) for each in upstreams)
    return any(is_loopback(server) or is_any(server) or server in own for server in servers)


def hostname_address(container: Container, vip: str) -> str:
    """Return the address for the container's hostname. No replica has it too, unless the user gave them the same IP."""
    return vip if container.exclusive or not container.private else container.address or _OWN_LOOPBACK
