"""A container's identity among those that run already: whose address and loopback it shares. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from appswitch.container.options import Wishes, is_name
from appswitch.model.address import unpack
from appswitch.model.containers import engine_tags
from appswitch.model.containers.container import Container
from appswitch.model.identity import Identity, Refusal, check_address, check_name, check_tags
from appswitch.model.policy import groups

#: What the hostname leads to in a container that has no address of its own.
_OWN_LOOPBACK = "127.0.1.1"
_DEFAULT_BRIDGES = {"bridge", "podman"}

Running = Sequence[tuple[Identity, Container]]


class Placement(NamedTuple):
    """`request`: as `appswitch run` makes it."""

    request: dict[str, Any]
    container: Container


def place(wishes: Wishes, found: Container, running: Running) -> Placement:
    """Complete `found`, which has what the engine says of the container. Raises Refusal on a conflict."""
    request, ip = dict(wishes.request), wishes.request["ip"]
    container = found._replace(
        ports=wishes.ports,
        private=ip is None,
        exclusive=ip is None and not (wishes.name_given or wishes.owner),
        access=_access(wishes),
        engine_first=wishes.engine_first,
        plain=wishes.plain,
        alias=wishes.alias,
        group_ports=wishes.group_ports,
    )
    siblings = [pair for pair in running if pair[1].sandbox == found.sandbox]
    if siblings:
        who, first = siblings[0]
        if ip is not None and check_address(ip) != who.vip:
            raise Refusal(f"it shares the network of {who.label}, whose address is {unpack(who.vip)}: leave --ip out")
        if not first.in_pod:
            if wishes.plain:  # it is one more program of that container
                request |= {"name": who.name, "tags": [f"{key}={value}" for key, value in who.tags]}
                return Placement(request, first._replace(id=found.id, engine_first=wishes.engine_first))
            ports = None if wishes.ports is None else sorted({*wishes.ports, *(first.ports or ())})
            container = container._replace(ports=ports, exclusive=first.exclusive)
        if who.name != check_name(request["name"]):
            request["ip"] = unpack(who.vip)
        container = container._replace(private=first.private, attachments=first.attachments or found.attachments)
    elif _keeps_flat_name(request, container, running):
        request["name"], container = container.alias, container._replace(alias="")
    if not wishes.name_given and (other := _rival(request, container, running)) is not None:
        remedy = "" if container.access else ". `appswitch container install --names scoped` keeps them apart"
        raise Refusal(
            f"the name {check_name(request['name'])!r} is in use by {other.owner or 'another container'}: give "
            f"appswitch.name, the same to share its clients or another, or its own appswitch.tag.group{remedy}"
        )
    return Placement(request, container)


def _access(wishes: Wishes) -> str:
    if not wishes.scoped:
        return ""
    return engine_tags.PUBLIC if wishes.name_given or wishes.request["ip"] else engine_tags.MEMBERS


def _keeps_flat_name(request: dict[str, Any], container: Container, running: Running) -> bool:
    """The default bridge belongs to no project, so a service there has its bare name unless another has taken it."""
    networks = {each.network for each in container.attachments}
    if not (container.alias and networks and networks <= _DEFAULT_BRIDGES and is_name(container.alias)):
        return False
    has_replica = any(who.name == check_name(request["name"]) for who, _ in running)
    return not has_replica and _rival(request | {"name": container.alias}, container, running) is None


def _rival(request: dict[str, Any], container: Container, running: Running) -> Container | None:
    """A container whose service it would join by chance."""
    name, tags = check_name(request["name"]), check_tags(request["tags"])
    for who, other in running:
        if other.owner != container.owner and who.name == name and groups.check(tags, who.tags).allowed:
            return other
    return None


def hostname_address(container: Container, vip: str) -> str:
    """Where its hostname leads: to an address that no replica has, unless the user has them share one."""
    return vip if container.exclusive or not container.private else container.address or _OWN_LOOPBACK
