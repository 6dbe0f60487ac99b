"""Reviews a policy's [[owner]] entries, which reserve names, addresses and tags for certain users and hosts.

It finds what they leave unprotected, likely typos, and the running programs whose claims they would deny.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from appswitch.model.policy.document.reader import PolicyDocument, Problem
from appswitch.model.policy.document.review import includes
from appswitch.model.policy.groups import Verdict
from appswitch.model.policy.owners import Owners
from appswitch.model.policy.party import Party
from appswitch.model.policy.rules import DENY, Selector, glob_match, is_pattern
from appswitch.util.text.similar import similar_names


class DeniedClaim(NamedTuple):
    party: Party
    denial: Verdict


def unowned_selectors(document: PolicyDocument) -> Iterator[Problem]:
    """Yield a problem for each name or tag that a rule allows but any program may take. Yield none without owners."""
    if not document.owners:
        return
    names = {name for owner in document.owners for name in owner.names}
    tags = {tag for owner in document.owners for tag in owner.tags}
    allowing = (side for rule in document.rules if rule.action != DENY for side in (rule.client, rule.server))
    seen: set[Selector] = set()
    for rule_side in allowing:
        if rule_side not in seen and (unowned := _describe_unowned(rule_side, names, tags)):
            text = f"a rule allows by {unowned}, which has no owner, so any program can take it: add an [[owner]]"
            yield Problem(*document.selectors[rule_side], text)
        seen.add(rule_side)


def _describe_unowned(selector: Selector, names: set[str], tags: set[tuple[str, str]]) -> str | None:
    """Describe a selector's unowned name or tag, or return None. All keys must match, so one owned key protects it."""
    unowned = [
        name for name in selector.names if name not in names and not any(includes(pattern, name) for pattern in names)
    ]
    has_owned_tag = any(
        key == owned_key and includes(pattern, value) for key, value in selector.tags for owned_key, pattern in tags
    )
    if has_owned_tag or (selector.names and not unowned):
        return None
    if unowned:
        return f"the name {unowned[0]!r}"
    return f"the tag {'='.join(selector.tags[0])!r}" if selector.tags else None


def unknown_grantees(
    document: PolicyDocument, hosts: Sequence[str], is_user: Callable[[str], bool]
) -> Iterator[Problem]:
    """Yield a problem for each host or user in `by` that may be mistyped.

    `hosts` lists the cluster's members, this host first. `is_user` returns whether a user exists on this host.
    """
    members = [host.lower() for host in hosts]
    for owner in document.owners if members else ():
        if owner.by is None:
            continue
        for pattern in owner.by.hosts:
            if not any(glob_match(member, pattern) for member in members):
                hint = "".join(f": did you mean {similar!r}?" for similar in similar_names(pattern, members))
                yield Problem(owner.line, 1, f"this owner names the host {pattern!r}, which is not a member now{hint}")
        if not owner.by.hosts or any(glob_match(members[0], pattern) for pattern in owner.by.hosts):
            for user in owner.by.users:
                if isinstance(user, str) and not is_pattern(user) and not is_user(user):
                    yield Problem(owner.line, 1, f"this owner names the user {user!r}, who does not exist on this host")


def with_current_addresses(owners: Owners, claims: Sequence[Party]) -> Owners:
    """Return `owners` with the current addresses of owned names. Claims to one address must come earliest first."""
    by_address: dict[bytes, list[Party]] = {}
    for claim in claims if owners else ():
        if claim.address:
            by_address.setdefault(claim.address, []).append(claim)
    names_in_use = {address: owners.names_to_reserve(address, claimants) for address, claimants in by_address.items()}
    return owners.with_names_in_use(names_in_use)


def denied_claims(owners: Owners, parties: Iterable[Party]) -> list[DeniedClaim]:
    """Return one denied claim for each distinct program label and reason."""
    denied: dict[str, DeniedClaim] = {}
    for party in parties:
        if denial := owners.refusal(party):
            denied.setdefault(f"{party.label} {denial.rule}", DeniedClaim(party, denial))
    return list(denied.values())
