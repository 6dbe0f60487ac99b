"""What a policy's owners leave unprotected, and whom they would deprive of a claim."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from appswitch.model.policy.document.reader import Document, Problem
from appswitch.model.policy.document.review import includes
from appswitch.model.policy.groups import Verdict
from appswitch.model.policy.owners import Owners
from appswitch.model.policy.party import Party
from appswitch.model.policy.rules import DENY, Selector, is_pattern, like
from appswitch.text.similar import similar_names


class Loss(NamedTuple):
    party: Party
    denial: Verdict


def unowned_selectors(document: Document) -> Iterator[Problem]:
    """The names and tags by which a rule allows, although anybody may take them. None in a policy without owners."""
    if not document.owners:
        return
    names = {name for owner in document.owners for name in owner.names}
    tags = {tag for owner in document.owners for tag in owner.tags}
    allowing = (side for rule in document.rules if rule.action != DENY for side in (rule.client, rule.server))
    seen: set[Selector] = set()
    for rule_side in allowing:
        if rule_side not in seen and (free := _unowned(rule_side, names, tags)):
            text = f"a rule allows by {free}, which has no owner, so any program can take it: add an [[owner]]"
            yield Problem(*document.selectors[rule_side], text)
        seen.add(rule_side)


def _unowned(selector: Selector, names: set[str], tags: set[tuple[str, str]]) -> str | None:
    """All keys of a selector must hold, so one that is owned protects it."""
    free = [name for name in selector.names if name not in names and not any(includes(each, name) for each in names)]
    has_owned_tag = any(key == its and includes(each, value) for key, value in selector.tags for its, each in tags)
    if has_owned_tag or (selector.names and not free):
        return None
    if free:
        return f"the name {free[0]!r}"
    return f"the tag {'='.join(selector.tags[0])!r}" if selector.tags else None


def unknown_grantees(document: Document, hosts: Sequence[str], is_user: Callable[[str], bool]) -> Iterator[Problem]:
    """The hosts and users in `by` that may be mistyped. `hosts`: this one first. `is_user` knows this host's users."""
    members = [host.lower() for host in hosts]
    for owner in document.owners if members else ():
        if owner.by is None:
            continue
        for pattern in owner.by.hosts:
            if not any(like(member, pattern) for member in members):
                hint = "".join(f": did you mean {near!r}?" for near in similar_names(pattern, members))
                yield Problem(owner.line, 1, f"this owner names the host {pattern!r}, which is not a member now{hint}")
        if not owner.by.hosts or any(like(members[0], pattern) for pattern in owner.by.hosts):
            for user in owner.by.users:
                if isinstance(user, str) and not is_pattern(user) and not is_user(user):
                    yield Problem(owner.line, 1, f"this owner names the user {user!r}, who does not exist on this host")


def in_force(owners: Owners, claims: Sequence[Party]) -> Owners:
    """With the addresses that owned names would have. `claims`: those to one address come earliest first."""
    kept: dict[bytes, list[Party]] = {}
    for claim in claims if owners else ():
        if claim.address:
            kept.setdefault(claim.address, []).append(claim)
    return owners.with_held({address: owners.names_to_hold(address, its) for address, its in kept.items()})


def losses(owners: Owners, parties: Iterable[Party]) -> list[Loss]:
    """One for each different reason, with the first party that it concerns."""
    found: dict[str, Loss] = {}
    for party in parties:
        if denial := owners.refusal(party):
            found.setdefault(f"{party.label} {denial.rule}", Loss(party, denial))
    return list(found.values())
