"""Whether a policy allows an open connection whose other side may be known only in part. Pure."""

from __future__ import annotations

from typing import NamedTuple

from appswitch.model.policy.groups import GROUP
from appswitch.model.policy.party import Party
from appswitch.model.policy.rules import ALLOW, DENY, EVERYBODY
from appswitch.model.policy.verdict import Access, Policy
from appswitch.model.service import TCP


class Peer(NamedTuple):
    """Who may be at the other end. With a `doubt`, which says why, its tags and missing attributes could be any.

    `routed`: the connection goes to an address that an engine gave out.
    """

    party: Party
    doubt: str = ""
    routed: bool = False


def outcomes(access: Access, own: Party, peer: Peer, port: int, *, serving: bool) -> set[bool]:
    """The possible answers to "is it allowed?". `serving`: `own` is the server."""
    if peer.doubt:
        return _possible(access.policy, own, peer.party, port, serving)
    client, server = (peer.party, own) if serving else (own, peer.party)
    return {access.verdict(client, server, port, TCP, routed=peer.routed).allowed}


def _possible(policy: Policy | None, own: Party, other: Party, port: int, serving: bool) -> set[bool]:
    # A host that knows only groups checked them when it connected, and cannot change tags.
    by_groups = {True} if other.groups_only else {True, False}
    if policy is None:
        return by_groups
    if policy.owners.refusal(own) or (other.uid is not None and policy.owners.refusal(other)):
        return {False}
    may_lack_claim = policy.owners.refusal(other) or any(entry.tags for entry in policy.owners.entries)
    found = {False} if may_lack_claim else set()
    for rule in policy.rules:
        theirs = rule.client if serving else rule.server
        ours = rule._replace(client=EVERYBODY) if serving else rule._replace(server=EVERYBODY)
        # Such a host never tells names or users, so what they match is defined, as for a new connection.
        may, must = (rule.action == DENY,) * 2 if other.groups_only else (True, False)
        if ours.matches(own, own, port, TCP) and theirs._replace(tags=()).matches(other, unknown=may):
            found.add(rule.action != DENY)
            if not theirs.tags and theirs.matches(other, unknown=must):
                return found
    return found | (by_groups if policy.default == GROUP else {policy.default == ALLOW})
