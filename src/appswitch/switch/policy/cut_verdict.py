"""Decides whether the policy allows an open connection whose peer may be only partly known. This does no I/O."""

from typing import NamedTuple

from appswitch.model.policy.groups import GROUP
from appswitch.model.policy.party import Party
from appswitch.model.policy.rules import ALLOW, DENY, EVERYBODY
from appswitch.model.policy.verdict import Access, Policy
from appswitch.model.service import TCP


class PeerCandidate(NamedTuple):
    """A program that may be at the other end of a connection."""

    party: Party  # the attributes that policy rules match
    unknown_reason: str = ""  # if set, its tags and missing attributes could have any value
    routed: bool = False  # the connection goes to an address that a container engine assigned


def outcomes(access: Access, own: Party, peer: PeerCandidate, port: int, *, serving: bool) -> set[bool]:
    """Return the possible verdicts, where True means allowed. `serving` means that `own` is the server."""
    if peer.unknown_reason:
        return _possible_verdicts(access.policy, own, peer.party, port, serving)
    client, server = (peer.party, own) if serving else (own, peer.party)
    return {access.verdict(client, server, port, TCP, routed=peer.routed).allowed}


def _possible_verdicts(policy: Policy | None, own: Party, other: Party, port: int, serving: bool) -> set[bool]:
    """Return every verdict that the rules could give for some tags and attributes of `other`."""
    by_groups = {True, False}
    if policy is None:
        return by_groups
    if policy.owners.refusal(own) or (other.uid is not None and policy.owners.refusal(other)):
        return {False}  # one side uses a name, address or tag that the policy reserves for others
    may_lack_claim = policy.owners.refusal(other) or any(entry.tags for entry in policy.owners.entries)
    verdicts = {False} if may_lack_claim else set()
    for rule in policy.rules:
        peer_selector = rule.client if serving else rule.server
        own_side_rule = rule._replace(client=EVERYBODY) if serving else rule._replace(server=EVERYBODY)
        own_side_matches = own_side_rule.matches(own, own, port, TCP)
        if own_side_matches and peer_selector._replace(tags=()).matches(other, unknown=True):
            verdicts.add(rule.action != DENY)
            if not peer_selector.tags and peer_selector.matches(other, unknown=False):
                return verdicts  # this rule certainly matches, so later ones do not count
    return verdicts | (by_groups if policy.default == GROUP else {policy.default == ALLOW})
