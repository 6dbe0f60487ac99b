"""What the policy's owners mean for this host's programs, and which members cannot enforce them."""

from __future__ import annotations

from collections.abc import Iterable

from appswitch.model import capabilities
from appswitch.model.address import pack
from appswitch.model.containers.container import Container
from appswitch.model.identity import Identity, Refusal
from appswitch.model.policy.groups import Verdict
from appswitch.model.policy.party import Party
from appswitch.switch import member_list
from appswitch.switch.policy import users
from appswitch.switch.program_request import Request
from appswitch.switch.registry import Entry
from appswitch.table.store import Table

_MAX_HOSTS = 10


def refusal(table: Table, entry: Entry) -> Verdict | None:
    """The first claim of the program that its user may not make on this host."""
    names, routed = [entry.hostname or ""], []
    if entry.container is not None:
        names.append(entry.container.alias)
        routed = [pack(each.address) for each in entry.container.attachments if each.routed]
    return table.policy.owners().refusal(_party(table, entry.identity), names, routed)


def denied_container(table: Table, container: Container | None, entries: Iterable[Entry]) -> Identity | None:
    """For an exec in a container that has lost a claim, that container's identity. Its health checks must still run."""
    if container is None or not container.is_exec or not table.policy.owners():
        return None
    same = (entry for entry in entries if entry.container and entry.container.id == container.id)
    return next((entry.identity for entry in same if refusal(table, entry)), None)


def check_request(table: Table, request: Request, uid: int) -> None:
    """What a new program asks for. Raises Refusal, or OSError if the table is full."""
    if not (owners := table.policy.owners()):
        return
    users.enter(table, [uid])
    party = table.policy.claimant("", uid)._replace(name=request.name, address=request.ip, tags=request.tags)
    _refuse(owners.refusal(party, [request.hostname or ""]))
    if request.ip is not None and table.names_of(request.ip) is None:
        _refuse(owners.vacant_address_refusal(party))


def check_program(table: Table, entry: Entry) -> None:
    """What it has got besides: its address, and its engine's names and tags. Raises Refusal."""
    if table.policy.owners():
        _refuse(refusal(table, entry))


def check_tags(table: Table, before: Identity, after: Identity) -> None:
    """Raises Refusal. Only what is new counts, so that a program can always give up a tag."""
    owners, old, new = table.policy.owners(), _party(table, before), _party(table, after)
    _refuse(owners.tag_refusal(new, [pair for pair in new.tags if pair not in old.tags]))
    _refuse(owners.name_refusal(new, [name for name in new.names if name not in old.names]))


def too_old(table: Table) -> list[str]:
    """The members that are not known to enforce owners. A failed one counts by what was last heard of it."""
    found = []
    for name, member in sorted(table.members().items()):
        if member["own"] or member["state"] == "left" or not member_list.is_switch(member):
            continue
        known = member.get("capabilities") if member["state"] == "failed" else table.policy.capabilities(name)
        if known is not None and capabilities.OWNERS not in known:
            found.append(name)
    return found


def listed(hosts: Iterable[str]) -> str:
    names = list(hosts)
    return ", ".join(names[:_MAX_HOSTS]) + f" and {len(names) - _MAX_HOSTS} more" * (len(names) > _MAX_HOSTS)


def _party(table: Table, who: Identity) -> Party:
    return table.policy.claimant("", who.uid)._replace(name=who.name, address=who.vip, tags=who.tags)


def _refuse(denial: Verdict | None) -> None:
    if denial is not None:
        raise Refusal(f"{denial.rule}: choose another, or ask for a change of the policy (`appswitch policy show`)")
