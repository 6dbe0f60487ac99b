"""Decides whether a client may connect to a server. Workers, the relay and gateways all use this decision.

A `Party` is either side. By the *group rule*, programs may connect only if their `group` tags agree.
"""

from collections.abc import Callable, Collection
from typing import NamedTuple

from appswitch.model.address import is_loopback
from appswitch.model.apps import app_tags
from appswitch.model.apps.app_tags import from_different_files, strict_denial
from appswitch.model.containers.engine_tags import is_reserved, isolation_reason
from appswitch.model.identity import Identity, link_local, vip_behind
from appswitch.model.options import forwarder_tags
from appswitch.model.policy.groups import GROUP, Verdict, check
from appswitch.model.policy.owners import NO_OWNERS, Owners
from appswitch.model.policy.party import Party
from appswitch.model.policy.rule_index import RuleIndex
from appswitch.model.policy.rules import ALLOW, AUDIT, DENY
from appswitch.model.service import Service
from appswitch.util.limits.bounded_dict import BoundedDict

_MAX_CACHED_VERDICTS = 10_000
_ITSELF = Verdict(True, "a program may always reach itself")
_NOT_ITS_USER = Verdict(False, "it forwards through an ssh login, so it serves only its own user on its own host")
_INCOMPATIBLE = Verdict(False, "the client's host runs an incompatible release: see `appswitch members`")
_OUTSIDE = Verdict(True, "groups do not apply to the outside")


class Policy(NamedTuple):
    """A compiled policy. `title` names it in verdicts. `default_line` is 0 if the policy states no default."""

    title: str
    rules: RuleIndex
    default: str = GROUP
    default_line: int = 0
    owners: Owners = NO_OWNERS


def decide(
    policy: Policy | None, client: Party, server: Party, port: int, protocol: int, routed: bool = False
) -> Verdict:
    """Return the verdict of the first matching rule, or else the default. Without a policy, the group rule decides.

    No rule can admit a program that claims what it does not own, lend a user's ssh login, override an application's
    `strict`, or connect containers that their engine's networks separate. The last check is skipped if `routed`: the
    destination is then an engine's address, and its networks are checked elsewhere.
    """
    is_itself = client == server and client.host is not None
    owners = NO_OWNERS if policy is None or is_itself else policy.owners
    if owners and (denial := owners.refusal(client) or owners.refusal(server)):
        return denial
    if forwarder_tags.PRIVATE in server.tags and (client.uid, client.host) != (server.uid, server.host):
        return _NOT_ITS_USER
    outside = client.outside or server.outside
    if not outside and (reason := strict_denial(client.name, client.tags, server.name, server.tags)) is not None:
        return Verdict(False, reason)
    is_same_vip = client.address == server.address
    if is_same_vip and client.host == server.host and from_different_files(client.tags, server.tags):
        # Two application files can come to share a virtual IP once no [[owner]] entry separates them.
        return Verdict(False, "it belongs to another folder's application")
    networks_apply = not (routed or outside or is_same_vip)
    if networks_apply and (reason := isolation_reason(client.tags, server.tags)) is not None:
        return Verdict(False, reason)
    by_groups = _OUTSIDE if outside else check(client.tags, server.tags)
    if policy is None:
        return by_groups
    if is_itself:
        return _ITSELF
    if (rule := policy.rules.first(client, server, port, protocol)) is not None:
        description = f"rule {rule.name!r}" if rule.name else "the rule"
        description += f" at line {rule.line} of {policy.title}"
        verdict = Verdict(rule.action != DENY, description, rule.action == AUDIT, rule.line)
    elif policy.default == GROUP:
        return by_groups
    else:
        description = f"the default at line {policy.default_line} of {policy.title}"
        verdict = Verdict(policy.default == ALLOW, description, False, policy.default_line)
    return verdict


class Access:
    """A snapshot of the policy and of the facts that it needs about hosts, with a cache of verdicts.

    `host` is this host's name. `user_name` returns the name of a uid on a host ("" for this one), or None if it is
    unknown. The clients of `refused_hosts` are denied, whatever the policy says.
    """

    def __init__(
        self,
        policy: Policy | None = None,
        host: str = "",
        user_name: Callable[[str, int], str | None] = lambda host, uid: None,
        refused_hosts: Collection[str] = (),
    ) -> None:
        self.policy, self.host, self.user_name = policy, host, user_name
        self._refused_hosts = refused_hosts
        self._verdicts = BoundedDict[tuple[Party, Party, int, int, bool], Verdict](_MAX_CACHED_VERDICTS, evict_all=True)

    @property
    def has_policy(self) -> bool:
        """Whether a policy decides anything. The empty one that `policy rollback 0` leaves does not."""
        policy = self.policy
        return policy is not None and (not policy.rules.is_empty or policy.default != GROUP or bool(policy.owners))

    def verdict(self, client: Party, server: Party, port: int, protocol: int, *, routed: bool = False) -> Verdict:
        key = client, server, port, protocol, routed
        if (verdict := self._verdicts.get(key)) is None:
            verdict = self._verdicts[key] = (
                _INCOMPATIBLE if client.host in self._refused_hosts else decide(self.policy, *key)
            )
        return verdict

    def admits_clients_of(self, server: Party, other: Party, port: int, protocol: int) -> bool:
        """Return whether every client that may connect to `server` may also connect to `other`.

        This is certain if they differ only in tags that neither a rule nor a built-in check distinguishes.
        """
        if server == other:
            return True
        if _built_in(server) != _built_in(other):
            return False
        if self.policy is None:
            return True
        if self.policy.owners.refusal(other):
            return False
        return self.verdict(server, other, port, protocol).allowed and all(  # `server` may always reach itself
            rule.server.matches(server, unknown=rule.action == DENY)
            == rule.server.matches(other, unknown=rule.action == DENY)
            for rule in self.policy.rules
        )

    def party(self, program: Identity | Service) -> Party:
        """Return the party of a local program, or of an instance on any host."""
        host = program.host if isinstance(program, Service) else ""
        user = self.user_name(host, program.uid)
        return Party(program.name or "", program.vip, program.tags, program.uid, user, host or self.host)


def _built_in(server: Party) -> Party:
    """Return a server with only those tags that `decide` reads by itself, without a rule."""
    keys = (GROUP, *forwarder_tags.KEYS, *app_tags.KEYS)
    tags = (tag for tag in server.tags if tag[0] in keys or is_reserved(tag[0]))
    return server._replace(tags=tuple(tags))


def remote_client(reported: Party, source: bytes, vip: bytes) -> Party:
    """Return the client of a header or datagram that arrived from `source` for `vip`."""
    if source == reported.address or reported.outside or reported.address is None:
        return reported
    visible = vip if is_loopback(source) else vip_behind(source)
    if visible == reported.address or source == link_local(reported.address):
        return reported
    return reported._replace(source=visible)
