"""Resolves a name to a virtual IP, for DNS answers and for queries.

Most names mean the same everywhere: `TableDirectory` looks them up. `matches` also considers who asks, because a
container's name may be scoped by its Compose project or namespace (`db.shop` for `db`), because some names are hidden
from it (`containers/name_visibility.py`), and because a private claim is hidden from other users. A *claim* is a
program's right to a name and virtual IP.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from appswitch.model.address import pack, unpack
from appswitch.model.containers import engine_tags
from appswitch.model.containers.container import Container
from appswitch.model.identity import Identity, vip_behind
from appswitch.model.states import OPEN
from appswitch.table import instances
from appswitch.table.containers import name_visibility
from appswitch.table.store import Table


class TableDirectory:
    """The lookups that the DNS resolver (`dns.answers`) makes regardless of the client."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._listings = instances.ListingCache(table)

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
        listed = self._listings.get(name, vip, service)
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
    if (match := exact_match(table, name, client, container)) is not None:
        return [match]
    return _short_name_matches(table, name, client, container)


def exact_match(table: Table, name: str, client: Identity, container: Container | None) -> Match | None:
    """Look up the name in the client's project, and then as it is. Skip names that are hidden from the client."""
    if container is None:
        vip = table.vip_of(name, client.uid)
        return None if vip is None else Match(name, vip)
    for full_name in full_names(name, client, container):
        vip = table.vip_of(full_name, client.uid)
        if vip is None or (full_name != name and not _may_answer_to(table, name, _claimants(table, vip))):
            continue
        if name_visibility.is_stopped_here(table, client, container, name, vip):
            continue
        if not (container.plain and name_visibility.is_hidden(table, client, container, vip)):
            return Match(full_name, vip)
    return None


def full_names(name: str, client: Identity, container: Container | None) -> list[str]:
    """Return the name in each of the client's projects, and then as it is."""
    projects = () if container is None else engine_tags.values(client.tags, engine_tags.PROJECT)
    return [*(engine_tags.scoped(name, project) for project in projects), name]


def _short_name_matches(table: Table, name: str, client: Identity, container: Container | None) -> list[Match]:
    """Return the scoped containers that have this short name, and that the client may call by it."""
    by_vip = {
        namespace.vip: Match(namespace.name, namespace.vip)
        for namespace in table.engine_namespaces.with_alias(name)
        if name_visibility.sees_short_name(table, client, container, namespace)
        and not name_visibility.is_stopped_here(table, client, container, name, namespace.vip)
        and _may_answer_to(table, name, [(namespace.host, 0)])  # root runs the containers
    }
    return sorted(by_vip.values())


def _may_answer_to(table: Table, short_name: str, claimants: Iterable[tuple[str, int]]) -> bool:
    """Return whether the policy's owners grant the name to all these hosts and user IDs."""
    owners = table.policy.owners()
    return not owners or not any(
        owners.name_refusal(table.policy.claimant(*claimant), [short_name]) for claimant in claimants
    )


def _claimants(table: Table, vip: bytes) -> Iterator[tuple[str, int]]:
    yield from ((claim.host, claim.uid) for claim in table.claims(vip))
