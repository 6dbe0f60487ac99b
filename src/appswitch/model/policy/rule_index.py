"""Finds the few rules that may match a connection, however many there are. Pure.

Each attribute of a connection is written as texts, and each condition of a rule as what such a text must begin with.
A set of rules is a number with a bit for each.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

import msgpack

from appswitch.model.policy.party import Party
from appswitch.model.policy.rules import DENY, Rule, Selector

_WILD = re.compile(r"[*?]")


class _Column(NamedTuple):
    """One attribute. `free`: the set of rules without a condition on it. `rules`: sets of the others, by prefix."""

    free: bytes
    lengths: Sequence[int]
    rules: dict[str, tuple[int, bytes]]

    def select(self, texts: Iterable[str]) -> int:
        found = int.from_bytes(self.free)
        for text in texts:
            for length in self.lengths:
                if length <= len(text) and (entry := self.rules.get(text[:length])):
                    found |= int.from_bytes(entry[1]) << entry[0]
        return found


class RuleIndex:
    """Of what `compile_rules` has made. A rule is unpacked only when it is looked at."""

    def __init__(self, compiled: bytes) -> None:
        self._rules, denying, columns = msgpack.unpackb(compiled, use_list=False)
        self._denying = int.from_bytes(denying)
        self._columns = [_Column(*column) for column in columns]

    def candidates(self, client: Party, server: Party, port: int) -> Iterator[Rule]:
        """In their order. Every rule that matches is among them."""
        found = -1
        for column, texts in zip(self._columns, (*_texts(client), *_texts(server), [f"{port:016b}"]), strict=True):
            found &= column.select(texts) if texts is not None else column.select(()) | self._denying
        while found:
            lowest = found & -found
            found ^= lowest
            yield _unpack(self._rules[lowest.bit_length() - 1])

    def __iter__(self) -> Iterator[Rule]:
        return map(_unpack, self._rules)

    def first(self, client: Party, server: Party, port: int, protocol: int) -> Rule | None:
        rules = self.candidates(client, server, port)
        return next((rule for rule in rules if rule.matches(client, server, port, protocol)), None)


def _unpack(packed: bytes) -> Rule:
    source, target, *rest = msgpack.unpackb(packed, use_list=False)
    return Rule(Selector(*source), Selector(*target), *rest)


def compile_rules(rules: Sequence[Rule]) -> bytes:
    uses = Counter(tag for rule in rules for tag in (*rule.client.tags, *rule.server.tags))
    columns: list[list[list[str]]] = [[] for _ in range(2 * len(_texts(Party())) + 1)]
    for rule in rules:
        ports = [_shared_bits(first, last, 16) for first, last in rule.ports]
        conditions = *_prefixes(rule.client, uses), *_prefixes(rule.server, uses), ports
        for column, prefixes in zip(columns, conditions, strict=True):
            column.append(prefixes)
    denying = _set_of(number for number, rule in enumerate(rules) if rule.action == DENY)
    return bytes(msgpack.packb([[msgpack.packb(rule) for rule in rules], denying, [_column(each) for each in columns]]))


def _column(conditions: list[list[str]]) -> _Column:
    numbers: dict[str, list[int]] = {}
    for number, prefixes in enumerate(conditions):
        for prefix in set(prefixes):
            numbers.setdefault(prefix, []).append(number)
    return _Column(
        _set_of(number for number, prefixes in enumerate(conditions) if not prefixes),
        sorted(set(map(len, numbers))),
        # counted from the first, so that a set of one late rule takes one byte
        {prefix: (its[0], _set_of(number - its[0] for number in its)) for prefix, its in numbers.items()},
    )


def _set_of(numbers: Iterable[int]) -> bytes:
    bits = sum(1 << number for number in numbers)
    return bits.to_bytes((bits.bit_length() + 7) // 8)


def _texts(party: Party) -> tuple[list[str] | None, ...]:
    """None for what is not known."""
    return (
        None if party.name is None else [text for name in party.names for text in _both_ways(name or "")],
        None if party.address is None else [f"{int.from_bytes(party.address):0128b}"],
        [key + text for key, value in party.tags for text in _both_ways(value)],
        None if party.user is None else _both_ways(party.user),
        None if party.uid is None else [f"{party.uid}\0"],
        None if party.host is None else _both_ways(party.host.lower()),
    )


def _prefixes(selector: Selector, uses: Counter[tuple[str, str]]) -> tuple[list[str], ...]:
    names = [_prefix(user) for user in selector.users if isinstance(user, str)]
    uids = [f"{user}\0" for user in selector.users if isinstance(user, int)]
    return (
        [_prefix(name) for name in selector.names],
        [_shared_bits(int.from_bytes(first), int.from_bytes(last), 128) for first, last in selector.networks],
        [key + _prefix(value) for key, value in sorted(selector.tags, key=uses.__getitem__)[:1]],  # the rarest
        [] if uids else names,  # where both are given, either will do
        [] if names else uids,
        [_prefix(host) for host in selector.hosts],
    )


def _both_ways(text: str) -> list[str]:
    return [f">{text}\0", f"<{text[::-1]}"]


def _prefix(pattern: str) -> str:
    """By its beginning or its end, whichever says more."""
    head, *rest = _WILD.split(pattern)
    if not rest:
        return f">{head}\0"
    return f">{head}" if len(head) >= len(rest[-1]) else f"<{rest[-1][::-1]}"


def _shared_bits(first: int, last: int, width: int) -> str:
    """What all numbers of a range begin with."""
    return f"{first:0{width}b}"[: width - (first ^ last).bit_length()]
