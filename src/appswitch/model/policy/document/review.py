"""What is wrong with a policy, what is likely to be, and what it would change."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice, product, takewhile
from math import prod
from typing import Any, NamedTuple, TypeVar

from appswitch.model.policy.document.reader import Document, Problem
from appswitch.model.policy.groups import Verdict
from appswitch.model.policy.owners import NO_OWNERS
from appswitch.model.policy.party import Party
from appswitch.model.policy.rule_index import RuleIndex, compile_rules
from appswitch.model.policy.rules import ALLOW, AUDIT, DENY, EVERYBODY, Rule, Selector, like
from appswitch.model.policy.verdict import Policy, decide
from appswitch.model.service import UDP

#: Parts into which the lists of one rule are split, and earlier rules that each part is compared with.
_PARTS, _COMPARED = 32, 64
T = TypeVar("T")


class Question(NamedTuple):
    client: Party
    server: Party
    port: int
    protocol: int


def failed_tests(document: Document) -> Iterator[Problem]:
    """Owners judge only the sides that state a user or a host."""
    policy = document.policy("this policy")
    rules_only = policy._replace(owners=NO_OWNERS)
    for test in document.tests:
        stated = [side for side in (test.client, test.server) if side.host or side.user or side.uid != -1]
        denial = next(filter(None, map(policy.owners.refusal, stated)), None)
        for port, protocol in product(test.ports, test.protocols):
            verdict = denial or decide(rules_only, test.client, test.server, port, protocol)
            if not {ALLOW: verdict.allowed, DENY: not verdict.allowed, AUDIT: verdict.audit}[test.action]:
                found = f"port {port}{'/udp' * (protocol == UDP)} is {verdict.word}"
                yield Problem(*test.at, f"this test expects {test.action}, but {found}: {verdict.rule}")


def changes(
    old: Policy | None, new: Policy, questions: Iterable[Question]
) -> Iterator[tuple[Question, Verdict, Verdict]]:
    for question in questions:
        before, after = decide(old, *question), decide(new, *question)
        if before.word != after.word:
            yield question, before, after


def unmatched_selectors(document: Document, programs: Iterable[Party]) -> Iterator[Problem]:
    left = {each: at for each, at in document.selectors.items() if not each.outside and each != EVERYBODY}
    index = RuleIndex(compile_rules([Rule(selector, EVERYBODY, (), 0, ALLOW, 0) for selector in left]))
    for party in programs:
        for rule in index.candidates(party, party, 0):
            if rule.client.matches(party, unknown=False):
                left.pop(rule.client, None)
    for selector, at in left.items():
        hint = "; if it means an address outside AppSwitch, add outside = true" if selector.networks else ""
        yield Problem(*at, f"this selector matches no program that runs now{hint}")


def shadowed_rules(document: Document) -> Iterator[Problem]:
    """Those of which earlier rules take every part. It may miss one, but names none wrongly."""
    index = RuleIndex(document.compiled)
    for rule in document.rules:
        lines = set()
        for part in _parts(rule):
            port = part.ports[0][0] if part.ports else 0
            earlier = takewhile(rule.__ne__, index.candidates(_example(part.client), _example(part.server), port))
            taker = next((other for other in islice(earlier, _COMPARED) if _covers(other, part)), None)
            if taker is None:
                break
            lines.add(taker.line)
        else:
            where = " or ".join(map(str, sorted(lines)))
            yield Problem(rule.line, 1, f"this rule can never match: the rule at line {where} always matches first")


def _parts(rule: Rule) -> Iterator[Rule]:
    """Rules without lists of names and ports that together match the same."""
    lists: list[tuple[Any, ...]] = [rule.client.names, rule.server.names, rule.ports]
    if prod(len(each) or 1 for each in lists) > _PARTS:
        yield rule
        return
    for clients, servers, ports in product(*([(item,) for item in each] or [each] for each in lists)):
        client, server = rule.client._replace(names=clients), rule.server._replace(names=servers)
        yield rule._replace(client=client, server=server, ports=ports)


def _example(selector: Selector) -> Party:
    """One that it matches: a pattern matches its own text."""
    return Party(
        next(iter(selector.names), ""),
        next((first for first, _ in selector.networks), b""),
        selector.tags,
        next((user for user in selector.users if isinstance(user, int)), -1),
        next((user for user in selector.users if isinstance(user, str)), ""),
        next(iter(selector.hosts), ""),
    )


def _covers(wide: Rule, narrow: Rule) -> bool:
    return (
        wide.protocol in (0, narrow.protocol)
        and _all_within(wide.ports, narrow.ports, _spans)
        and _selects_all(wide.client, narrow.client)
        and _selects_all(wide.server, narrow.server)
    )


def _selects_all(wide: Selector, narrow: Selector) -> bool:
    return wide == EVERYBODY or (
        narrow != EVERYBODY
        and bool(wide.outside) == bool(narrow.outside)
        and _all_within(wide.names, narrow.names, includes)
        and _all_within(wide.networks, narrow.networks, _spans)
        and _all_within(wide.users, narrow.users, includes)
        and _all_within(wide.hosts, narrow.hosts, includes)
        and all(any(key == its and includes(one, other) for its, other in narrow.tags) for key, one in wide.tags)
    )


def _all_within(wide: Sequence[T], narrow: Sequence[T], covers: Callable[[T, T], bool]) -> bool:
    return not wide or (bool(narrow) and all(any(covers(one, other) for one in wide) for other in narrow))


def _spans(wide: tuple[Any, Any], narrow: tuple[Any, Any]) -> bool:
    return bool(wide[0] <= narrow[0] and narrow[1] <= wide[1])


def includes(wide: str | int, narrow: str | int) -> bool:
    """Whether one pattern matches all that the other does. It may miss a case."""
    if isinstance(wide, int) or isinstance(narrow, int) or ("?" in wide and "*" in narrow):
        return wide == narrow
    return like(narrow, wide)
