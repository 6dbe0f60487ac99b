"""An index that finds the few rules of a policy that may match a connection, however many rules there are.

Each attribute of a connection is encoded as strings, and each condition of a rule as a prefix that one of them must
have. There is a column for each attribute. A set of rules is an integer with one bit per rule, and the candidates are
the intersection of the sets that the columns select.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

import msgpack

from appswitch.model import domains
from appswitch.model.policy.party import Party
from appswitch.model.policy.rules import DENY, Rule, Selector

_WILDCARD = re.compile(r"[*?]")
#: Six attributes of each side, and the port.
_BASIC_COLUMNS = 13


class _Column(NamedTuple):
    """The index of one attribute.

    `unconditional` is the set of rules with no condition on it. `rules` maps each prefix to the number of its first
    rule and a set relative to that number. `lengths` has the lengths of the prefixes.
    """

    unconditional: bytes
    lengths: Sequence[int]
    rules: dict[str, tuple[int, bytes]]

    def select(self, texts: Iterable[str]) -> int:
        """Return the set of rules that may match an attribute with these encodings."""
        bits = int.from_bytes(self.unconditional)
        for text in texts:
            for length in self.lengths:
                if length <= len(text) and (entry := self.rules.get(text[:length])):
                    bits |= int.from_bytes(entry[1]) << entry[0]
        return bits


class RuleIndex:
    """Searches the result of `compile_rules`. Rules are unpacked only when they are examined."""

    def __init__(self, compiled: bytes) -> None:
        self._rules, denying, columns = msgpack.unpackb(compiled, use_list=False)
        self._denying = int.from_bytes(denying)
        self._columns = [_Column(*column) for column in columns]
        #: Whether any rule has a `domain`. Only then is there a column for it, which is the last.
        self.has_domains = len(columns) > _BASIC_COLUMNS
        self.is_empty = not self._rules

    def candidates(self, client: Party, server: Party, port: int) -> Iterator[Rule]:
        """Yield, in order, a superset of the rules that match. An unknown attribute selects all deny rules."""
        attributes = [*_encode_party(client), *_encode_party(server), [f"{port:016b}"]]
        if self.has_domains:
            attributes.append([text for name in server.domains for text in _encode_text(name)])
        bits = -1  # all rules
        for column, texts in zip(self._columns, attributes, strict=True):
            bits &= column.select(texts) if texts is not None else column.select(()) | self._denying
        return self._rules_in(bits)

    def naming(self, name: str) -> Iterator[Rule]:
        """Yield, in order, the rules with a `domain` that matches the name."""
        if self.has_domains:
            column = self._columns[-1]
            for rule in self._rules_in(column.select(_encode_text(name)) & ~column.select(())):
                if any(domains.matches(pattern, name) for pattern in rule.server.domains):
                    yield rule

    def _rules_in(self, bits: int) -> Iterator[Rule]:
        while bits:
            lowest = bits & -bits
            bits ^= lowest
            yield _unpack(self._rules[lowest.bit_length() - 1])

    def __iter__(self) -> Iterator[Rule]:
        return map(_unpack, self._rules)

    def first(self, client: Party, server: Party, port: int, protocol: int) -> Rule | None:
        rules = self.candidates(client, server, port)
        return next((rule for rule in rules if rule.matches(client, server, port, protocol)), None)


def _pack(rule: Rule) -> bytes:
    return bytes(msgpack.packb([rule.client.stored_fields(), rule.server.stored_fields(), *rule[2:]]))


def _unpack(packed: bytes) -> Rule:
    source, target, *rest = msgpack.unpackb(packed, use_list=False)
    return Rule(Selector(*source), Selector(*target), *rest)


def compile_rules(rules: Sequence[Rule]) -> bytes:
    """Return the rules and their index, serialized for RuleIndex."""
    tag_counts = Counter(tag for rule in rules for tag in (*rule.client.tags, *rule.server.tags))
    columns: list[list[list[str]]] = [[] for _ in range(_BASIC_COLUMNS)]
    for rule in rules:
        ports = [_shared_bits(first, last, 16) for first, last in rule.ports]
        conditions = *_prefixes(rule.client, tag_counts), *_prefixes(rule.server, tag_counts), ports
        for column, prefixes in zip(columns, conditions, strict=True):
            column.append(prefixes)
    if any(rule.server.domains for rule in rules):
        columns.append([[_prefix(pattern) for pattern in rule.server.domains] for rule in rules])
    denying = _bitset(number for number, rule in enumerate(rules) if rule.action == DENY)
    return bytes(msgpack.packb([list(map(_pack, rules)), denying, list(map(_build_column, columns))]))


def _build_column(conditions: list[list[str]]) -> _Column:
    numbers: dict[str, list[int]] = {}
    for number, prefixes in enumerate(conditions):
        for prefix in set(prefixes):
            numbers.setdefault(prefix, []).append(number)
    unconditional = _bitset(number for number, prefixes in enumerate(conditions) if not prefixes)
    # Sets are relative to their first rule, so that a set with one late rule takes one byte.
    sets = {prefix: (rules[0], _bitset(number - rules[0] for number in rules)) for prefix, rules in numbers.items()}
    return _Column(unconditional, sorted(set(map(len, numbers))), sets)


def _bitset(numbers: Iterable[int]) -> bytes:
    bits = sum(1 << number for number in numbers)
    return bits.to_bytes((bits.bit_length() + 7) // 8)


def _encode_party(party: Party) -> tuple[list[str] | None, ...]:
    """Return the encodings of each attribute of a party, or None for an unknown attribute."""
    return (
        None if party.name is None else [text for name in party.names for text in _encode_text(name or "")],
        None if party.address is None else [f"{int.from_bytes(party.address):0128b}"],
        [key + text for key, value in party.tags for text in _encode_text(value)],
        None if party.user is None else _encode_text(party.user),
        None if party.uid is None else [f"{party.uid}\0"],
        None if party.host is None else _encode_text(party.host.lower()),
    )


def _prefixes(selector: Selector, tag_counts: Counter[tuple[str, str]]) -> tuple[list[str], ...]:
    """Return a selector's prefixes for each attribute, in the order of `_encode_party`. Empty means no condition."""
    names = [_prefix(user) for user in selector.users if isinstance(user, str)]
    uids = [f"{user}\0" for user in selector.users if isinstance(user, int)]
    rarest_tag = sorted(selector.tags, key=tag_counts.__getitem__)[:1]
    return (
        [_prefix(name) for name in selector.names],
        [_shared_bits(int.from_bytes(first), int.from_bytes(last), 128) for first, last in selector.networks],
        [key + _prefix(value) for key, value in rarest_tag],
        [] if uids else names,  # with both names and uids, either may match
        [] if names else uids,
        [_prefix(host) for host in selector.hosts],
    )


def _encode_text(text: str) -> list[str]:
    """Encode a text forwards and backwards, so that patterns can be indexed by either end."""
    return [f">{text}\0", f"<{text[::-1]}"]


def _prefix(pattern: str) -> str:
    """Return the prefix for a pattern: its literal start or its reversed literal end, whichever is longer."""
    head, *rest = _WILDCARD.split(pattern)
    if not rest:
        return f">{head}\0"
    return f">{head}" if len(head) >= len(rest[-1]) else f"<{rest[-1][::-1]}"


def _shared_bits(first: int, last: int, width: int) -> str:
    """Return the leading bits that all numbers in a range have in common."""
    return f"{first:0{width}b}"[: width - (first ^ last).bit_length()]
