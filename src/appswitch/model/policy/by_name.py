"""Decides what a policy says about outside names and addresses when only one of the two is known."""

from collections.abc import Sequence
from functools import lru_cache

from appswitch.model.address import pack
from appswitch.model.domains import WILDCARD, is_name
from appswitch.model.policy.groups import Verdict
from appswitch.model.policy.party import Party, outsider
from appswitch.model.policy.rule_index import RuleIndex
from appswitch.model.policy.rules import DENY, EVERYBODY, Rule
from appswitch.model.policy.verdict import Access, Policy

#: The first and the last address of a range.
_Span = tuple[bytes, bytes]
_EVERYTHING = bytes(16), b"\xff" * 16
#: All of IPv4, and all of IPv6 at which a server can be.
_EVERY_ADDRESS = (pack("0.0.0.0"), pack("255.255.255.255")), (pack("2000::"), _EVERYTHING[1])


def has_domains(access: Access) -> bool:
    return access.policy is not None and access.policy.rules.has_domains


def is_named(access: Access, name: str) -> bool:
    """Return whether any rule's `domain` matches the name."""
    return access.policy is not None and any(access.policy.rules.naming(name))


def may_resolve(access: Access, client: Party, name: str) -> bool:
    """Return whether the policy lets a client reach a name at some port. Rules for addresses say nothing about it."""
    if (policy := access.policy) is None:
        return True
    if policy.owners.refusal(client):
        return False
    named = (rule for rule in policy.rules.naming(name) if _selects(rule, client))
    for rule in sorted((*named, *_rules_for_all_outside(access, client)), key=lambda rule: rule.line):
        if rule.action != DENY:
            return True
        if not (rule.ports or rule.protocol or rule.server.networks):
            return False
    return policy.default != DENY


def may_reach_outside(access: Access, client: Party) -> bool:
    """Return whether the policy lets a client reach some outside address, by whatever name and at whatever port."""
    return access.policy is None or _may_reach_outside(access.policy, client)


def is_denied_some_name(access: Access, client: Party) -> bool:
    """Return whether a rule denies a domain to the client. It holds only if the switch sees the client's lookups."""
    return access.policy is not None and has_domains(access) and _is_denied_some_name(access.policy.rules, client)


def verdict_for_any_name(access: Access, client: Party, address: bytes, port: int, protocol: int) -> Verdict:
    """Return an allowing verdict if some name of the address would get one, or else the verdict without a name.

    An egress gateway decides so, because only the client's host knows which names the client has resolved.
    """
    verdict = access.verdict(client, outsider(address), port, protocol)
    server = None if verdict.allowed else allowed_by_name(access, client, address, port, protocol)
    return verdict if server is None else access.verdict(client, server, port, protocol)


def allowed_by_name(access: Access, client: Party, address: bytes, port: int, protocol: int) -> Party | None:
    """Return the outside server with a name that would make the policy allow it, or None if there is no such name."""
    names = _example_names(access, client, port, protocol) if has_domains(access) else ()
    servers = (outsider(address, (name,)) for name in names)
    return next((server for server in servers if access.verdict(client, server, port, protocol).allowed), None)


def _selects(rule: Rule, client: Party) -> bool:
    return rule.client.matches(client, unknown=rule.action == DENY)


@lru_cache(maxsize=2)
def _outside_rules(rules: RuleIndex) -> list[Rule]:
    return [rule for rule in rules if rule.selects_outside]


@lru_cache(maxsize=256)
def _is_denied_some_name(rules: RuleIndex, client: Party) -> bool:
    return any(rule.action == DENY and rule.server.domains and _selects(rule, client) for rule in _outside_rules(rules))


@lru_cache(maxsize=256)
def _may_reach_outside(policy: Policy, client: Party) -> bool:
    if policy.owners.refusal(client):
        return False
    denied: list[_Span] = []
    for rule in _outside_rules(policy.rules):
        if not _selects(rule, client):
            continue
        if rule.action != DENY:
            if not _cover(denied, rule.server.networks or _EVERY_ADDRESS):
                return True
        elif not (rule.ports or rule.protocol or rule.server.domains):
            denied += rule.server.networks or [_EVERYTHING]
    return policy.default != DENY and not _cover(denied, _EVERY_ADDRESS)


def _cover(wide: Sequence[_Span], narrow: Sequence[_Span]) -> bool:
    """Return whether each range of addresses in `narrow` lies within one in `wide`."""
    return all(any(start <= first and last <= end for start, end in wide) for first, last in narrow)


@lru_cache(maxsize=256)
def _rules_for_all_outside(access: Access, client: Party) -> list[Rule]:
    """Return a client's rules that select outside servers by neither name nor address."""
    assert access.policy is not None
    rules = (rule for rule in access.policy.rules if not (rule.server.domains or rule.server.networks))
    return [rule for rule in rules if rule.server.matches(outsider(b""), unknown=False) and _selects(rule, client)]


@lru_cache(maxsize=256)
def _example_names(access: Access, client: Party, port: int, protocol: int) -> list[str]:
    """Return a name for each pattern that is allowed to the client. No narrower pattern matches a wildcard's."""
    assert access.policy is not None
    return [
        pattern.replace(WILDCARD, "?.")
        for rule in access.policy.rules
        if rule.action != DENY and rule._replace(server=EVERYBODY).matches(client, client, port, protocol)
        for pattern in rule.server.domains
    ]


def rule_for(client: Party, name: str) -> str:
    """Return a rule that lets a client reach a name, on one line and with the keys of a policy's [[rule]]."""
    if client.name:
        selector = f'name = "{client.name}"'
    else:  # its address is another one at each start
        selector = f'user = "{client.user}"' if client.user else f"user = {client.uid}"
    server = f'domain = "{name}"' if is_name(name) else "outside = true"
    return f'from = {{ {selector} }}, to = {{ {server} }}, action = "allow"'
