"""Lists the programs and services of the whole cluster, so that `appswitch policy` can check a policy against them.

The service table has only the servers of other hosts, so those hosts are asked for their programs. Each program is
described as a `Party`: the attributes that policy rules match.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from appswitch.cluster.router import other_hosts
from appswitch.control.requests import ListPrograms
from appswitch.model.address import is_link_local, pack
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.identity import Refusal, check_tags
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import Access
from appswitch.switch.policy import users
from appswitch.switch.queries.view import View
from appswitch.table.cluster import gateways
from appswitch.table.containers import engine_namespaces
from appswitch.table.store import Table


def inventory(view: View, table: Table, uid: int) -> dict[str, Any]:
    """Return the inventory as a JSON document. Other hosts are queried on behalf of the user `uid`."""
    users.look_up(table, {entry.identity.uid for entry in view.entries})
    access = table.policy.access()
    hosts = other_hosts.names(table)
    requests = {host: ListPrograms().message() for host in hosts}
    answers = other_hosts.ask(view.run_dir, uid, requests)["answers"]
    local = {entry.number: access.party(entry.identity) for entry in view.entries}
    services = {(access.party(row), row.port, row.proto, row.own_only): None for row in table.all_services()}
    programs = [*local.values(), *(party for party, *_ in services)]
    programs += [party for host, rows in answers.items() for party in parties(access, host, rows)]
    return {
        "programs": [party.document() for party in {_deduplication_key(party): party for party in programs}.values()],
        "numbers": {number: party.document() for number, party in local.items()},
        "services": [[party.document(), *rest] for party, *rest in services],
        "unanswered": sorted(set(hosts) - answers.keys()),
        "hosts": [access.host, *hosts],
        "range": str(view.network),
        "claims": [party.document() for party in _claims(table, access)],
        "aliases": [party.document() for party in _aliases(table, access)],
        "gateways": [gateway.host for gateway in gateways.gateways(table.records, access.host)],
    }


def _claims(table: Table, access: Access) -> Iterator[Party]:
    """Yield a party for each name and hostname that a program holds now. Those of one address come oldest first."""
    for claim in (claim for vip in table.address_generations() for claim in table.claims(vip)):  # all addresses
        user = access.user_name(claim.host, claim.uid)
        yield Party(claim.name or "", claim.vip, (), claim.uid, user, claim.host or access.host)


def _aliases(table: Table, access: Access) -> Iterator[Party]:
    """Yield each container under its aliases, and under the addresses at which other hosts reach it."""
    for record in table.records.of_kind(engine_namespaces.KIND):
        if (engine_namespace := EngineNamespace.from_record(record.host, record.value)) is not None:
            party = engine_namespace.party(access)
            yield from (party._replace(name=alias) for alias in engine_namespace.aliases)
            routed = [attachment.address for attachment in engine_namespace.attachments if attachment.routed]
            yield from (party._replace(address=pack(address)) for address in routed)


def parties(access: Access, host: str, rows: object) -> list[Party]:
    """Parse another host's reply to `ps`, skipping malformed rows."""
    parsed = []
    for row in rows if isinstance(rows, list) else ():
        match row:
            case {"id": int(), "name": str() | None as name, "vip": str(vip), "tags": list(tags), "uid": int(uid)}:
                with suppress(ValueError, TypeError, Refusal):
                    pairs = check_tags([*tags, *row.get("engine_tags", ())])
                    parsed.append(Party(name or "", pack(vip), pairs, uid, access.user_name(host, uid), host))
    return parsed


def _deduplication_key(party: Party) -> Party:
    """Return a key under which programs that differ only in their link-local addresses are equal."""
    return party._replace(address=None) if party.address and is_link_local(party.address) else party
