"""Reviews a parsed policy: runs its tests, finds rules that match nothing, and compares it with an older one.

`policy check` and `policy apply` warn of a rule that can never decide because earlier rules hide it, and of a selector
that matches no running program.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice, product, takewhile
from math import prod
from typing import Any, NamedTuple

from appswitch.model import domains
from appswitch.model.policy.document.reader import PolicyDocument, Problem
from appswitch.model.policy.groups import Verdict
from appswitch.model.policy.owners import NO_OWNERS
from appswitch.model.policy.party import NO_UID, Party
from appswitch.model.policy.rule_index import RuleIndex, compile_rules
from appswitch.model.policy.rules import ALLOW, AUDIT, DENY, EVERYBODY, Rule, Selector, glob_match
from appswitch.model.policy.verdict import Policy, decide
from appswitch.model.service import UDP

#: Limits of the search for shadowed rules: the parts that a rule is split into, and earlier rules compared with each.
_MAX_PARTS, _MAX_COMPARED = 32, 64


class PolicyQuery(NamedTuple):
    client: Party
    server: Party
    port: int
    protocol: int


def failed_tests(document: PolicyDocument) -> Iterator[Problem]:
    """Yield a problem for each [[test]] that fails. Owners are checked only for sides that state a user or a host."""
    policy = document.policy("this policy")
    rules_only = policy._replace(owners=NO_OWNERS)
    for test in document.tests:
        stated = [side for side in (test.client, test.server) if side.host or side.user or side.uid != NO_UID]
        denial = next(filter(None, map(policy.owners.refusal, stated)), None)
        for port, protocol in product(test.ports, test.protocols):
            verdict = denial or decide(rules_only, test.client, test.server, port, protocol)
            if not {ALLOW: verdict.allowed, DENY: not verdict.allowed, AUDIT: verdict.audit}[test.action]:
                actual = f"port {port}{'/udp' * (protocol == UDP)} is {verdict.outcome}"
                yield Problem(*test.position, f"this test expects {test.action}, but {actual}: {verdict.rule}")


def changes(
    old: Policy | None, new: Policy, queries: Iterable[PolicyQuery]
) -> Iterator[tuple[PolicyQuery, Verdict, Verdict]]:
    """Yield each connection whose outcome differs between two policies, with the old and the new verdict."""
    for query in queries:
        before, after = decide(old, *query), decide(new, *query)
        if before.outcome != after.outcome:
            yield query, before, after


def unmatched_selectors(document: PolicyDocument, programs: Iterable[Party]) -> Iterator[Problem]:
    """Yield a problem for each selector that matches none of the running `programs`."""
    unmatched = {side: at for side, at in document.selectors.items() if not side.outside and side != EVERYBODY}
    index = RuleIndex(compile_rules([Rule(selector, EVERYBODY, (), 0, ALLOW, 0) for selector in unmatched]))
    for party in programs:
        for rule in index.candidates(party, party, 0):
            if rule.client.matches(party, unknown=False):
                unmatched.pop(rule.client, None)
    for selector, position in unmatched.items():
        hint = "; if it means an address outside AppSwitch, add outside = true" if selector.networks else ""
        yield Problem(*position, f"this selector matches no program that runs now{hint}")


def shadowed_rules(document: PolicyDocument) -> Iterator[Problem]:
    """Yield a problem for each rule that earlier rules cover completely. Some may be missed, but none is wrong."""
    index = RuleIndex(document.compiled)
    for rule in document.rules:
        lines = set()
        for part in _split_rule(rule):
            port = next((first for first, _last in part.ports), 0)
            candidates = index.candidates(_example_party(part.client), _example_party(part.server), port)
            earlier = takewhile(rule.__ne__, candidates)
            covering = next((other for other in islice(earlier, _MAX_COMPARED) if _covers(other, part)), None)
            if covering is None:
                break
            lines.add(covering.line)
        else:
            where = " or ".join(map(str, sorted(lines)))
            yield Problem(rule.line, 1, f"this rule can never match: the rule at line {where} always matches first")


def rules_that_keep_lookups(document: PolicyDocument) -> list[int]:
    """Return the lines of the rules that let programs reach the outside, if the policy closes it to any program.

    By default, such programs can look up every outside name.
    """
    rules = [rule for rule in document.rules if rule.selects_outside and not rule.client.outside]
    is_closed = document.default == DENY or any(
        rule.action == DENY and not (rule.ports or rule.protocol or rule.server.domains) for rule in rules
    )
    return [rule.line for rule in rules if rule.action != DENY] if is_closed else []


def _split_rule(rule: Rule) -> Iterator[Rule]:
    """Split a rule into equivalent ones with at most one name per side and one port range, up to _MAX_PARTS."""
    lists: list[tuple[Any, ...]] = [rule.client.names, rule.server.names, rule.ports]
    if prod(len(items) or 1 for items in lists) > _MAX_PARTS:
        yield rule
        return
    for clients, servers, ports in product(*([(item,) for item in items] or [items] for items in lists)):
        client, server = rule.client._replace(names=clients), rule.server._replace(names=servers)
        yield rule._replace(client=client, server=server, ports=ports)


def _example_party(selector: Selector) -> Party:
    """Return a party that the selector matches. This works because a pattern matches its own text."""
    return Party(
        next(iter(selector.names), ""),
        next((first for first, _ in selector.networks), b""),
        selector.tags,
        next((user for user in selector.users if isinstance(user, int)), NO_UID),
        next((user for user in selector.users if isinstance(user, str)), ""),
        next(iter(selector.hosts), ""),
        domains=selector.domains[:1],
    )


def _covers(wide: Rule, narrow: Rule) -> bool:
    """Return whether `wide` matches every connection that `narrow` matches."""
    return (
        wide.protocol in (0, narrow.protocol)
        and _all_within(wide.ports, narrow.ports, _range_contains)
        and _selects_all(wide.client, narrow.client)
        and _selects_all(wide.server, narrow.server)
    )


def _selects_all(wide: Selector, narrow: Selector) -> bool:
    return wide == EVERYBODY or (
        narrow != EVERYBODY
        and bool(wide.outside) == bool(narrow.outside)
        and _all_within(wide.names, narrow.names, includes)
        and _all_within(wide.networks, narrow.networks, _range_contains)
        and _all_within(wide.domains, narrow.domains, _includes_domain)
        and _all_within(wide.users, narrow.users, includes)
        and _all_within(wide.hosts, narrow.hosts, includes)
        and all(
            any(key == narrow_key and includes(outer, inner) for narrow_key, inner in narrow.tags)
            for key, outer in wide.tags
        )
    )


def _all_within[T](wide: Sequence[T], narrow: Sequence[T], covers: Callable[[T, T], bool]) -> bool:
    """Return whether each item of `narrow` is covered by one of `wide`. An empty sequence matches everything."""
    return not wide or (bool(narrow) and all(any(covers(outer, inner) for outer in wide) for inner in narrow))


def _range_contains(wide: tuple[Any, Any], narrow: tuple[Any, Any]) -> bool:
    return bool(wide[0] <= narrow[0] and narrow[1] <= wide[1])


def _includes_domain(wide: str, narrow: str) -> bool:
    """Return whether one pattern covers another. A wildcard covers no name, which also has private addresses."""
    return wide == narrow or (narrow.startswith(domains.WILDCARD) and domains.matches(wide, narrow))


def includes(wide: str | int, narrow: str | int) -> bool:
    """Return whether the pattern `wide` matches all that `narrow` does. It may wrongly return False."""
    if isinstance(wide, int) or isinstance(narrow, int) or ("?" in wide and "*" in narrow):
        return wide == narrow
    return glob_match(narrow, wide)
