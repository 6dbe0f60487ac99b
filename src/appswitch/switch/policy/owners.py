"""Enforces the policy's `[[owner]]` entries on this host's programs.

These entries reserve names, addresses and tags for certain users and hosts. A program *claims* those that it uses.
model/policy/owners.py makes the decisions; this module applies them to `run` and `tag`.
"""

import os
from collections.abc import Iterable
from ipaddress import IPv4Network

from appswitch.model import private_claims
from appswitch.model.address import pack
from appswitch.model.containers.container import Container
from appswitch.model.identity import Identity, Refusal
from appswitch.model.policy.groups import Verdict
from appswitch.model.policy.party import Party
from appswitch.model.private_claims import Ungranted
from appswitch.switch.policy import users
from appswitch.switch.program_request import ProgramRequest
from appswitch.switch.registry import ProgramEntry
from appswitch.table.store import Table
from appswitch.util import previous_release


def refusal(table: Table, entry: ProgramEntry) -> Verdict | None:
    """Return the denial of the first claim that the program's user may not make on this host, or None."""
    names, routed = [entry.hostname or ""], []
    if entry.container is not None:
        names.append(entry.container.alias)
        routed = [pack(attachment.address) for attachment in entry.container.attachments if attachment.routed]
    return table.policy.owners().refusal(_party(table, entry.identity), names, routed)


def ungranted(table: Table, entry: ProgramEntry, virtual_range: IPv4Network) -> Ungranted:
    """Return what makes a program's claims private. Only root's switch is shared, and root starts the containers."""
    is_users = os.geteuid() == 0 and entry.claimant != 0 and entry.container is None
    if not is_users or entry.release <= previous_release.WITHOUT_PRIVATE_CLAIMS:
        return Ungranted()
    claimant = table.policy.claimant("", entry.claimant)
    return private_claims.ungranted(entry.identity, entry.hostname, claimant, table.policy.owners(), virtual_range)


def settle_privacy(table: Table, entry: ProgramEntry, virtual_range: IPv4Network) -> list[str]:
    """Decide whether a new program's claims are private. Return a warning if not every user can reach it."""
    claims = ungranted(table, entry, virtual_range)
    entry.is_private = bool(claims)
    if claims:
        return [private_claims.warning(claims, table.policy.claimant("", entry.claimant))]
    joined = table.audience(entry.identity.vip)
    return [private_claims.joining_warning(sorted({*joined, entry.claimant}))] if joined else []


def url_refusal(table: Table, name: str, uid: int) -> Verdict | None:
    """Return the denial if this user may not have the URL of a name on this host, or None."""
    owners = table.policy.owners()
    return owners.url_refusal(table.policy.claimant("", uid), name) if owners else None


def denied_container(table: Table, container: Container | None, entries: Iterable[ProgramEntry]) -> Identity | None:
    """For an exec in a container that lost a claim, return that container's identity: its health checks must run."""
    if container is None or not container.is_exec or not table.policy.owners():
        return None
    container_entries = (entry for entry in entries if entry.container and entry.container.id == container.id)
    return next((entry.identity for entry in container_entries if refusal(table, entry)), None)


def check_request(table: Table, request: ProgramRequest, uid: int) -> None:
    """Check the claims of a new program's request. Raises Refusal if one is denied, or OSError if the table is full."""
    if not (owners := table.policy.owners()):
        return
    users.publish_local(table, [uid])
    party = table.policy.claimant("", uid)._replace(name=request.name, address=request.ip, tags=request.tags)
    _raise_if_denied(owners.refusal(party, [request.hostname or ""]))
    if request.ip is not None and table.names_of(request.ip) is None:
        _raise_if_denied(owners.vacant_address_refusal(party))


def check_program(table: Table, entry: ProgramEntry) -> None:
    """Check what the program was assigned too: its address, URL, and engine's names and tags. Raises Refusal."""
    if table.policy.owners():
        _raise_if_denied(refusal(table, entry))
        if entry.options.open:
            check_url(table, entry.identity.name or "", entry.identity.uid)


def check_url(table: Table, name: str, uid: int) -> None:
    """Raise Refusal if the policy reserves the URL of a name for others than this user."""
    _raise_if_denied(url_refusal(table, name, uid))


def check_names(table: Table, names: Iterable[str], uid: int | None) -> None:
    """Raise Refusal if one of the names is denied to this user of this host, or for None to all. Raises OSError."""
    if not (owners := table.policy.owners()):
        return
    if uid is None:
        _raise_if_denied(owners.for_any_user().name_refusal(Party(host=table.policy.host()), names))
    else:
        users.publish_local(table, [uid])
        _raise_if_denied(owners.name_refusal(table.policy.claimant("", uid), names))


def check_tags(table: Table, before: Identity, after: Identity) -> None:
    """Raise Refusal if a new tag or name is denied. Old ones are not checked, so a tag can always be removed."""
    owners, old, new = table.policy.owners(), _party(table, before), _party(table, after)
    _raise_if_denied(owners.tag_refusal(new, [pair for pair in new.tags if pair not in old.tags]))
    _raise_if_denied(owners.name_refusal(new, [name for name in new.names if name not in old.names]))


def _party(table: Table, identity: Identity) -> Party:
    user = table.policy.claimant("", identity.uid)  # "" is this host
    return user._replace(name=identity.name, address=identity.vip, tags=identity.tags)


def _raise_if_denied(denial: Verdict | None) -> None:
    if denial is not None:
        raise Refusal(f"{denial.rule}: choose another, or ask for a change of the policy (`appswitch policy show`)")
