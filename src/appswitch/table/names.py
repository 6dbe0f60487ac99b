"""Resolves a name for a particular client, for DNS answers and for queries.

The client matters because a container's name may be scoped by its Compose project or namespace (`db.shop` for `db`),
and because containers that their engine keeps apart must not see each other's names.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from appswitch.model.containers import engine_tags
from appswitch.model.containers.container import Container
from appswitch.model.containers.sandbox import Sandbox
from appswitch.model.identity import Identity, Tags
from appswitch.model.policy.groups import check
from appswitch.model.service import TCP
from appswitch.table.store import Table


class Match(NamedTuple):
    """A full name and its virtual IP."""

    name: str
    vip: bytes


def vip_for(table: Table, name: str, client: Identity, container: Container | None) -> bytes | None:
    """Return the virtual IP of a name for this client, or None if the name is unknown or ambiguous."""
    found = matches(table, name, client, container)
    return found[0].vip if len(found) == 1 else None


def matches(table: Table, name: str, client: Identity, container: Container | None) -> list[Match]:
    """Look up the name in the client's project, then as it is, then as the short name of scoped containers.

    More than one match means that the name is ambiguous.
    """
    if (found := _exact(table, name, client, container)) is not None:
        return [found]
    by_vip = {
        each.vip: Match(each.name, each.vip)
        for each in table.sandboxes.called(name)
        # In Kubernetes a container's name is not an address, so it must not stand in for a missing Service.
        if not (each.pod and container is not None and container.in_pod and container.plain)
        and not _is_strangers(container, each)
        and _may_reach(table, client, each)
        and _may_answer_to(table, name, [(each.host, 0)])
    }
    return sorted(by_vip.values())


def overrides_engine(table: Table, name: str, client: Identity, container: Container) -> bool:
    """Return whether a name that the engine also knows must resolve to its virtual IP: for balancing, health or
    peers.
    """
    found = None if container.in_pod else _exact(table, name, client, container)
    own = table.sandboxes.of(container)
    if found is None or own is None:
        return False
    neighbours = [
        each
        for each in table.sandboxes.under(found.vip)
        if not (each.host or each.pod)
        and _networks(own) & _networks(each)
        and engine_tags.isolation_reason(client.tags, each.tags) is None
    ]
    return bool(neighbours) and (
        not all(each.plain for each in neighbours) or any(claim.host for claim in table.claims(found.vip))
    )


def _networks(sandbox: Sandbox) -> set[str]:
    return {each.network for each in sandbox.attachments if each.network and not each.isolated}


def _exact(table: Table, name: str, client: Identity, container: Container | None) -> Match | None:
    """Look up the name in the client's project, and then as it is. Skip names that are hidden from the client."""
    projects = () if container is None else engine_tags.values(client.tags, engine_tags.PROJECT)
    for full in (*(f"{name}.{engine_tags.as_label(project)}" for project in projects), name):
        vip = table.vip_of(full)
        if vip is not None and full != name and not _may_answer_to(table, name, _claimants(table, vip)):
            continue
        if vip is not None and not (
            container is not None and container.plain and _is_hidden(table, client, container, vip)
        ):
            return Match(full, vip)
    return None


def _may_answer_to(table: Table, short_name: str, claimants: Iterable[tuple[str, int]]) -> bool:
    """Return whether the policy's owners grant the name to all these hosts and user IDs."""
    owners = table.policy.owners()
    return not owners or not any(owners.name_refusal(table.policy.claimant(*each), [short_name]) for each in claimants)


def _claimants(table: Table, vip: bytes) -> Iterator[tuple[str, int]]:
    yield from ((claim.host, claim.uid) for claim in table.claims(vip))


def _is_hidden(table: Table, client: Identity, container: Container, vip: bytes) -> bool:
    """Return whether a container must not see the names of this virtual IP."""
    holders = table.sandboxes.under(vip)
    strangers = bool(container.access and holders) and all(_is_strangers(container, each) for each in holders)
    return strangers or _is_separated(table, client, vip)


def _is_strangers(container: Container | None, target: Sandbox) -> bool:
    """Return whether `target` is in another project and only one side is scoped, so that no tags separate them."""
    if container is None or not (container.plain and target.plain and container.owner and target.owner):
        return False
    return container.owner != target.owner and bool(container.access) != bool(
        engine_tags.values(target.tags, engine_tags.ACCESS)
    )


def _is_separated(table: Table, client: Identity, vip: bytes) -> bool:
    """Return whether the engines' networks separate the client from everything at a virtual IP."""

    def all_apart(servers: list[Tags]) -> bool:
        return all(engine_tags.isolation_reason(client.tags, tags) is not None for tags in servers)

    return (
        vip != client.vip
        and all_apart([each.tags for each in table.sandboxes.under(vip)] or [()])
        and all_apart([row.tags for row in table.under(vip)])
    )


def _may_reach(table: Table, client: Identity, target: Sandbox) -> bool:
    """Return whether the networks allow the connection, and either the groups or the policy for some port do."""
    if target.vip == client.vip:
        return True
    if engine_tags.isolation_reason(client.tags, target.tags) is not None:
        return False
    if check(client.tags, target.tags).allowed:
        return True
    access = table.policy.access()
    ours, theirs = access.party(client), target.party(access)
    ports = {(0, TCP), *((row.port, row.proto) for row in table.under(target.vip))}
    return any(access.verdict(ours, theirs, *port).allowed for port in ports)
