"""Resolves the names that are held because their last program has ended (`model.holds`).

A client sees a held name only if it would see the live one. A container without `appswitch.*` keys sees none, because
under runc the name of a stopped container is unknown too.
"""

from appswitch.model.containers.container import Container
from appswitch.model.holds import Hold
from appswitch.model.identity import Identity
from appswitch.model.instance_address import in_family_of
from appswitch.model.secure.reservation import NOWHERE
from appswitch.table import instances
from appswitch.table.containers import name_visibility
from appswitch.table.names import full_names, matches
from appswitch.table.store import Table


def held(table: Table, name: str, client: Identity, container: Container | None) -> Hold | None:
    """Return the hold of a name, with the address to answer, or None if it has none or a live program outranks it."""
    if container is not None and container.plain:
        return None
    for full_name in full_names(name, client, container):
        visible = [hold for hold in table.holds.named(full_name) if _is_visible(table, hold, name, client, container)]
        if not visible:
            continue
        if matches(table, name, client, container):
            return None
        if exact := [hold for hold in visible if hold.container is None]:
            return _with_answer(table, max(exact, key=lambda hold: hold.until))
        if len(visible) == 1:  # otherwise the short name was ambiguous
            return _with_answer(table, visible[0])
    return None


def _is_visible(table: Table, hold: Hold, name: str, client: Identity, container: Container | None) -> bool:
    claim = hold.claim
    owners = table.policy.owners()
    if owners and owners.name_refusal(table.policy.claimant(claim.host, claim.uid), [name, claim.name]):
        return False
    if claim.host and name_visibility.is_stopped_here(table, client, container, name, claim.vip):
        return False
    return hold.container is None or name_visibility.sees_short_name(table, client, container, hold.container)


def _with_answer(table: Table, hold: Hold) -> Hold:
    """Give the address in the family of the live name, unless it now leads to a program of another name."""
    names = table.names_of(hold.address)
    is_restarting = hold.container is not None and names == [hold.container.name]
    is_taken = (names is not None and not is_restarting) or instances.at(table, hold.address)
    if hold.address == hold.claim.vip or is_taken:
        return hold._replace(address=NOWHERE) if is_taken else hold
    return hold._replace(address=in_family_of(hold.claim.vip, hold.address))
