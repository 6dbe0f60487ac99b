"""Access control: a policy, and what it must know of the cluster's hosts. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import NamedTuple

from appswitch.model.address import is_link_local, is_loopback
from appswitch.model.app_tags import are_rivals, not_needed
from appswitch.model.capabilities import CURRENT
from appswitch.model.containers.engine_tags import separation
from appswitch.model.identity import Identity, Tags, behind, link_local
from appswitch.model.policy.groups import GROUP, Verdict, check
from appswitch.model.policy.owners import NO_OWNERS, Owners
from appswitch.model.policy.party import Party
from appswitch.model.policy.rule_index import RuleIndex
from appswitch.model.policy.rules import ALLOW, AUDIT, DENY
from appswitch.model.service import Service

_KEPT = 10_000
_ITSELF = Verdict(True, "a program may always reach itself")
_OUTSIDE = Verdict(True, "groups do not apply to the outside")


class Policy(NamedTuple):
    """A document, compiled. `title` names it in verdicts; `default_line` is 0 where it states no default."""

    title: str
    rules: RuleIndex
    default: str = GROUP
    default_line: int = 0
    owners: Owners = NO_OWNERS


def decide(
    policy: Policy | None, client: Party, server: Party, port: int, protocol: int, routed: bool = False
) -> Verdict:
    """The first rule that matches decides, else the default. Without a policy the group rule decides.

    No rule joins containers that their engine's networks keep apart. `routed`: the connection goes to an engine's
    address, so those networks have their say elsewhere. No rule overrides `strict` either, or admits a program that
    claims what it does not own.
    """
    is_itself = client == server and client.host is not None
    owners = NO_OWNERS if policy is None or is_itself else policy.owners
    if owners and (denial := owners.refusal(client) or owners.refusal(server)):
        return denial
    outside = client.outside or server.outside
    if not outside and (reason := not_needed(client.name, client.tags, server.name, server.tags)) is not None:
        return Verdict(False, reason)
    if client.address == server.address and client.host == server.host and are_rivals(client.tags, server.tags):
        return Verdict(False, "it belongs to another folder's application")  # as when owners no longer part them
    applies = not (routed or outside or client.address == server.address)
    if applies and (reason := separation(client.tags, server.tags)) is not None:
        return Verdict(False, reason)
    by_groups = _OUTSIDE if outside else check(client.tags, server.tags)
    if policy is None:
        return by_groups
    if is_itself:
        return _ITSELF
    if (rule := policy.rules.first(client, server, port, protocol)) is not None:
        words = f"rule {rule.name!r}" if rule.name else "the rule"
        words += f" at line {rule.line} of {policy.title}"
        verdict = Verdict(rule.action != DENY, words, rule.action == AUDIT, rule.line)
    elif policy.default == GROUP:
        return by_groups
    else:
        words = f"the default at line {policy.default_line} of {policy.title}"
        verdict = Verdict(policy.default == ALLOW, words, False, policy.default_line)
    if verdict.allowed and not by_groups.allowed and (client.groups_only or server.groups_only):
        return Verdict(False, f"{by_groups.rule}, and one side's host supports only groups")
    return verdict


class Access:
    """As of one moment. `host`: this one's name.

    `user_name` gives the name that a user has on a host ("": this one), if that is known. `capabilities` gives what a
    host supports.
    """

    def __init__(
        self,
        policy: Policy | None = None,
        host: str = "",
        user_name: Callable[[str, int], str | None] = lambda host, uid: None,
        capabilities: Callable[[str], Collection[str]] = lambda host: CURRENT,
    ) -> None:
        self.policy, self.host, self.user_name, self.capabilities = policy, host, user_name, capabilities
        self._verdicts: dict[tuple[Party, Party, int, int, bool], Verdict] = {}

    def groups_only(self, host: str) -> bool:
        """Whether the host knows no policy. Its relay drops datagrams that carry a party."""
        return "policy" not in self.capabilities(host)

    def verdict(self, client: Party, server: Party, port: int, protocol: int, *, routed: bool = False) -> Verdict:
        question = client, server, port, protocol, routed
        found = self._verdicts.get(question)
        if found is None:
            if len(self._verdicts) >= _KEPT:
                self._verdicts.clear()
            found = self._verdicts[question] = decide(self.policy, *question)
        return found

    def party(self, who: Identity | Service) -> Party:
        """Of a program of this host, or of any host's instance."""
        host = who.host if isinstance(who, Service) else ""
        user = self.user_name(host, who.uid)
        return Party(who.name or "", who.vip, who.tags, who.uid, user, host or self.host, False, self.groups_only(host))

    def party_for(self, host: str, who: Identity) -> Party | None:
        """What datagrams to this host carry."""
        return None if self.groups_only(host) else self.party(who)


def caller(told: Party | None, source: bytes, tags: Tags, vip: bytes) -> Party:
    """The client of a header or datagram that has come for this virtual IP; earlier versions tell no party."""
    if told is not None:
        if source == told.address or told.outside or told.address is None:
            return told
        shown = vip if is_loopback(source) else behind(source)
        return told if shown == told.address or source == link_local(told.address) else told._replace(source=shown)
    # A link-local source may stand for any virtual IP of IPv6.
    address = vip if is_loopback(source) else None if is_link_local(source) else behind(source)
    return Party(address=address, tags=tags, groups_only=True)
