"""Resolves a name to a virtual IP for a particular client, for DNS answers and for queries.

The client matters because a container's name may be scoped by its Compose project or namespace (`db.shop` for `db`),
and because containers that their engine (Docker, Kubernetes) keeps apart must not see each other's names. An *engine
namespace* is a container's or pod's network namespace. A `plain` container has no `appswitch.*` label, and its `owner`
is its project or namespace. A *claim* is a program's hold on a name and virtual IP.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from appswitch.model.address import pack, unpack
from appswitch.model.containers import detours, engine_tags
from appswitch.model.containers.container import DEFAULT_BRIDGES, Container
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.identity import Identity, Tags, vip_behind
from appswitch.model.instance_address import in_family_of
from appswitch.model.policy.groups import check
from appswitch.model.secure.reservation import NOWHERE, Reservation
from appswitch.model.service import TCP
from appswitch.model.states import OPEN
from appswitch.table import instances
from appswitch.table.store import Table


class TableDirectory:
    """The lookups that the DNS resolver (`dns.answers`) makes regardless of the client."""

    def __init__(self, table: Table) -> None:
        self._table = table

    def addresses(self, name: str) -> list[str] | None:
        vip = self._table.vip_of(name)
        return None if vip is None else [unpack(instances.address_of(self._table, name, vip))]

    def names(self, address: str) -> list[str]:
        try:
            return instances.names_at(self._table, vip_behind(pack(address)))
        except ValueError:
            return []

    def serves(self, name: str, protocol: int, port: int) -> bool:
        """Return whether a name has an instance that accepts other programs' connections at this port."""
        if (vip := self._table.vip_of(name)) is None:
            return False
        rows, _ = self._table.lookup(vip, port, protocol)
        return any(row.state in OPEN and not row.own_only for row in rows)

    def instances(self, name: str, service: tuple[int, int] | None) -> dict[str, str]:
        if (vip := self._table.vip_of(name)) is None:
            return {}
        listed = instances.listing(self._table, name, vip, service)
        return {target: unpack(address) for target, address in listed.items()}


class Match(NamedTuple):
    name: str
    vip: bytes


def vip_for(table: Table, name: str, client: Identity, container: Container | None) -> bytes | None:
    """Return the virtual IP of a name for this client, or None if the name is unknown or ambiguous."""
    candidates = matches(table, name, client, container)
    return candidates[0].vip if len(candidates) == 1 else None


def matches(table: Table, name: str, client: Identity, container: Container | None) -> list[Match]:
    """Look up the name in the client's project, then as it is, then as the short name of scoped containers.

    More than one match means that the name is ambiguous.
    """
    if (match := _exact_match(table, name, client, container)) is not None:
        return [match]
    by_vip = {
        engine_namespace.vip: Match(engine_namespace.name, engine_namespace.vip)
        for engine_namespace in table.engine_namespaces.with_alias(name)
        # In Kubernetes a container's name is not an address, so it must not stand in for a missing Service.
        if not (engine_namespace.pod and container is not None and container.in_pod and container.plain)
        and not _is_other_project(container, engine_namespace)
        and _may_reach(table, client, container, engine_namespace)
        and _may_answer_to(table, name, [(engine_namespace.host, 0)])  # root runs the containers
    }
    return sorted(by_vip.values())


def reserved(table: Table, name: str, client: Identity, container: Container | None) -> Reservation | None:
    """Return the reservation of a name for which `matches` has found nothing, with the address to answer.

    A name that a live program has, but that is hidden from the client or ambiguous, is not reserved.
    """
    for full_name in _full_names(name, client, container):
        for reservation in table.reservations.named(full_name):
            claims, namespaces = table.claims(reservation.address), table.engine_namespaces.with_alias(full_name)
            if any(claim.name == full_name for claim in claims) or any(
                namespace.host == reservation.host for namespace in namespaces
            ):
                if (vip := vip_for(table, name, client, container)) is not None:  # its host has only just returned
                    return reservation._replace(address=vip)
            elif (address := _unused_hostname_address(table, reservation)) is not None:
                return reservation._replace(address=address)
            else:
                return reservation._replace(address=NOWHERE) if claims else reservation
    return None


def _unused_hostname_address(table: Table, reservation: Reservation) -> bytes | None:
    """Return a reserved hostname's own address. A client such as nginx still uses the answer after its return."""
    address = table.reservations.hostname_address(reservation)
    if address is None or table.claims(address) or table.instance_addresses.at(address, limit=1):
        return None
    return in_family_of(reservation.address, address)


def _full_names(name: str, client: Identity, container: Container | None) -> list[str]:
    """Return the name in each of the client's projects, and then as it is."""
    projects = () if container is None else engine_tags.values(client.tags, engine_tags.PROJECT)
    return [*(f"{name}.{engine_tags.as_label(project)}" for project in projects), name]


def overrides_engine(table: Table, name: str, client: Identity, container: Container) -> bool:
    """Return whether to override the engine's DNS with the virtual IP, for balancing, health or remote instances."""
    match = None if container.in_pod else _exact_match(table, name, client, container)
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
    return bool(neighbours) and (
        not all(engine_namespace.plain for engine_namespace in neighbours)
        or any(claim.host for claim in table.claims(match.vip))
    )


def _networks(engine_namespace: EngineNamespace) -> set[str]:
    return {
        attachment.network
        for attachment in engine_namespace.attachments
        if attachment.network and not attachment.isolated
    }


def _exact_match(table: Table, name: str, client: Identity, container: Container | None) -> Match | None:
    """Look up the name in the client's project, and then as it is. Skip names that are hidden from the client."""
    for full_name in _full_names(name, client, container):
        vip = table.vip_of(full_name)
        if vip is None or (full_name != name and not _may_answer_to(table, name, _claimants(table, vip))):
            continue
        if not (container is not None and container.plain and _is_hidden(table, client, container, vip)):
            return Match(full_name, vip)
    return None


def _may_answer_to(table: Table, short_name: str, claimants: Iterable[tuple[str, int]]) -> bool:
    """Return whether the policy's owners grant the name to all these hosts and user IDs."""
    owners = table.policy.owners()
    return not owners or not any(
        owners.name_refusal(table.policy.claimant(*claimant), [short_name]) for claimant in claimants
    )


def _claimants(table: Table, vip: bytes) -> Iterator[tuple[str, int]]:
    yield from ((claim.host, claim.uid) for claim in table.claims(vip))


def _is_hidden(table: Table, client: Identity, container: Container, vip: bytes) -> bool:
    """Return whether a container must not see the names of this virtual IP."""
    holders = table.engine_namespaces.under(vip)
    is_scoped = bool(container.access)
    if is_scoped and holders and all(_is_other_project(container, engine_namespace) for engine_namespace in holders):
        return True
    own = table.engine_namespaces.of(container)
    return _is_separated(table, client, vip) and not any(
        detours.connects(own, engine_namespace) for engine_namespace in holders
    )


def _is_other_project(container: Container | None, target: EngineNamespace) -> bool:
    """Return whether `target` is in another project and only one side is scoped, so that no tags separate them."""
    if container is None or not (container.plain and target.plain and container.owner and target.owner):
        return False
    is_scoped, target_is_scoped = bool(container.access), bool(engine_tags.values(target.tags, engine_tags.ACCESS))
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
    client_party, server_party = access.party(client), target.party(access)
    ports = {(0, TCP), *((row.port, row.proto) for row in table.under(target.vip))}
    return any(access.verdict(client_party, server_party, *port, routed=routed).allowed for port in ports)
