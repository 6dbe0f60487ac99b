"""From the text of a policy to its rules and tests. docs/policy.md describes the text."""

from __future__ import annotations

import difflib
import re
import tomllib
import unicodedata
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from ipaddress import IPv4Network
from itertools import islice
from typing import Any, NamedTuple, TypeVar

from appswitch.model import app_tags
from appswitch.model.policy.document import values
from appswitch.model.policy.document.positions import Path, Positions
from appswitch.model.policy.groups import GROUP, is_slip
from appswitch.model.policy.owners import Owner, Owners
from appswitch.model.policy.party import Party, outsider
from appswitch.model.policy.rule_index import RuleIndex, compile_rules
from appswitch.model.policy.rules import ALLOW, AUDIT, DENY, Rule, Selector, is_pattern
from appswitch.model.policy.verdict import Policy
from appswitch.model.service import TCP
from appswitch.model.virtual_ip import DEFAULT_RANGE
from appswitch.text.toml_limits import TooComplex, check_limits

#: Bytes of a document, and its rules.
SIZE_MOST, RULES_MOST = 4 << 20, 20_000
MAX_OWNERS = 1000
_RANGE = IPv4Network(DEFAULT_RANGE)
_ACTIONS = ALLOW, DENY, AUDIT
_OF_CLIENT = "name", "ip", "tag", "user", "host", "outside"
_KEYS = {"from": _OF_CLIENT, "to": (*_OF_CLIENT, "port", "protocol")}
_TOP_KEYS = "default", "rule", "test", "owner"
_ENTRY_KEYS = {"rule": ("name", *_KEYS, "action"), "test": ("name", *_KEYS, "expect")}
_OWNER_KEYS, _BY_KEYS = ("name", "ip", "tag", "gateway", "by"), ("host", "user")
_MAX_UNKNOWN_KEYS = 1000
_MEANT = {"group": 'tag = "group=…"', "address": "ip", "cidr": "ip", "port": "to.port", "protocol": "to.protocol"}
#: For the sides of a test that state none: in no network, and not the same.
_NO_ADDRESS = {"from": b"", "to": b"\0"}
T = TypeVar("T")
Table = dict[str, Any]


class Problem(NamedTuple):
    line: int
    column: int
    text: str


class Invalid(Exception):
    """The text is no policy."""

    def __init__(self, line: int, column: int, text: str) -> None:
        super().__init__(f"line {line}, column {column}: {text}")
        self.problem = Problem(line, column, text)


class UnknownKeys(Invalid):
    def __init__(self, problems: list[Problem]) -> None:
        super().__init__(*problems[0])
        self.problems = problems


class Expectation(NamedTuple):
    """One [[test]]. `at`: its line and column."""

    client: Party
    server: Party
    ports: Sequence[int]
    protocols: Sequence[int]
    action: str
    at: tuple[int, int]


class Document(NamedTuple):
    """`compiled`: the rules, for a RuleIndex. `selectors`: the line and column where each stands first."""

    default: str
    default_line: int
    rules: list[Rule]
    compiled: bytes
    tests: list[Expectation]
    selectors: dict[Selector, tuple[int, int]]
    warnings: list[Problem]
    owners: Sequence[Owner] = ()

    def policy(self, title: str, network: IPv4Network = _RANGE) -> Policy:
        """`network`: where names get their addresses."""
        owners = Owners(self.owners, title, network)
        return Policy(title, RuleIndex(self.compiled), self.default, self.default_line, owners)


def read(text: str, *, allow_unknown_keys: bool = False) -> Document:
    """Read a new policy. Raises Invalid, or UnknownKeys unless these are allowed."""
    try:
        check_limits(_with_newlines(text))
    except TooComplex as error:
        raise Invalid(error.line, error.column, f"{error.reason}: write as in to = {{ port = 80 }}") from None
    return _read(text, strict=not allow_unknown_keys)


def read_stored(text: str) -> Document:
    """Read a policy that was applied before, perhaps by a release with fewer checks. Raises Invalid."""
    return _read(text, strict=False, stored=True)


def _read(text: str, *, strict: bool, stored: bool = False) -> Document:
    text = _with_newlines(text)
    try:
        top, positions = tomllib.loads(text), Positions(text)
    except RecursionError:
        raise Invalid(1, 1, "its brackets are nested too deeply") from None
    except ValueError as error:
        raise _not_toml(text, str(error)) from None
    if strict and (unknown := list(islice(_unknown_keys(top, positions), _MAX_UNKNOWN_KEYS))):
        raise UnknownKeys(sorted(unknown))
    return _Reader(positions, stored=stored).document(top)


def _with_newlines(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _unknown_keys(top: Table, positions: Positions) -> Iterator[Problem]:
    """Checked before the values, because a misspelt key explains a missing one."""
    tables: list[tuple[Path, object, Sequence[str]]] = [((), top, _TOP_KEYS)]
    for kind, keys in _ENTRY_KEYS.items():
        for number, entry in enumerate(top[kind] if isinstance(top.get(kind), list) else ()):
            if isinstance(entry, dict) and "default" not in entry:  # a misplaced default has its own error
                tables.append(((kind, number), entry, keys))
                tables += [((kind, number, side), entry.get(side), known) for side, known in _KEYS.items()]
    for number, entry in enumerate(top["owner"] if isinstance(top.get("owner"), list) else ()):
        if isinstance(entry, dict) and "default" not in entry:
            tables += [(("owner", number), entry, _OWNER_KEYS), (("owner", number, "by"), entry.get("by"), _BY_KEYS)]
    for path, table, known in tables:
        for key in table if isinstance(table, dict) else ():
            if key not in known:
                yield Problem(*positions.of((*path, key)), f"unknown key {values.shown(key)}: {_hint(key, known)}")


def _hint(key: str, known: Sequence[str]) -> str:
    meant = _MEANT | {name: name for name in known}
    near = difflib.get_close_matches(key[:80].lower(), meant, 1)
    return f"did you mean {meant[near[0]]}?" if near else f"the keys here are {', '.join(known)}"


def _not_toml(text: str, error: str) -> Invalid:
    lines = text.split("\n")
    found = re.search(r"\(at line (\d+), column (\d+)\)$", error)
    line, column = (int(found[1]), int(found[2])) if found else (len(lines), len(lines[-1]) + 1)
    rest = lines[line - 1][column - 1 :]
    odd = [char for char in rest[:1] or lines[line - 1] if char != "\t" and not " " <= char <= "~"]
    hint = 'write as in to = { name = "db", port = 5432 }, on one line'
    if odd:
        hint = f"replace the {unicodedata.name(odd[-1], 'control character')} (U+{ord(odd[-1]):04X}) by plain ASCII"
    return Invalid(line, column, f"this is not TOML ({error.partition(' (at ')[0]}): {hint}")


class _Reader:
    def __init__(self, positions: Positions, *, stored: bool) -> None:
        self._at, self._stored = positions.of, stored
        self._warnings: list[Problem] = []
        self._selectors: dict[Selector, tuple[int, int]] = {}

    def document(self, top: Table) -> Document:
        self._warn_of_keys(top, (), _TOP_KEYS, "it is ignored")
        default = self._one(top, ("default",), partial(values.choice, (GROUP, ALLOW, DENY)))
        tables = self._tables(top, "rule")
        if len(tables) > RULES_MOST:
            raise self._invalid(("rule", RULES_MOST), f"a policy has at most {RULES_MOST} rules: use lists or patterns")
        rules = [rule for number, table in enumerate(tables) if (rule := self._rule(table, ("rule", number)))]
        tests = [self._test(table, ("test", number)) for number, table in enumerate(self._tables(top, "test"))]
        line = self._at(("default",))[0] if default else 0
        compiled, owners = compile_rules(rules), self._owners(top)
        return Document(default or GROUP, line, rules, compiled, tests, self._selectors, self._warnings, owners)

    def _owners(self, top: Table) -> list[Owner]:
        tables = self._tolerated(partial(self._tables, top, "owner"), "it is ignored") or []
        if len(tables) > MAX_OWNERS and not self._stored:
            raise self._invalid(("owner", MAX_OWNERS), f"a policy has at most {MAX_OWNERS} owners: use lists")
        readers = (partial(self._owner, table, ("owner", number)) for number, table in enumerate(tables))
        return [owner for each in readers if (owner := self._tolerated(each, "the entry is ignored"))]

    def _tolerated(self, read_part: Callable[[], T], effect: str) -> T | None:
        """Version 0.2.0 stored anything under the key `owner`, so there an error is only a warning."""
        try:
            return read_part()
        except Invalid as invalid:
            if not self._stored:
                raise
            self._warnings.append(invalid.problem._replace(text=f"{invalid.problem.text} ({effect})"))
            return None

    def _owner(self, table: Table, path: Path) -> Owner:
        """An entry that is not understood in full still covers what it names, but grants nothing."""
        self._check_no_default(table, path)
        by, effect = table.get("by"), "the entry grants nothing"
        if not isinstance(by, dict):
            raise self._invalid(
                (*path, "by"), 'an owner needs by = { host = "db-*", user = "postgres" }, or one of them'
            )
        doubtful = self._warn_of_keys(table, path, _OWNER_KEYS, effect)
        doubtful |= self._warn_of_keys(by, (*path, "by"), _BY_KEYS, effect)
        if isinstance(name := table.get("name"), str) and app_tags.split(name)[1]:
            hint = f"write tag = {values.shown(f'{app_tags.PART}={name}')}"
            raise self._invalid((*path, "name"), f"{values.shown(name)} is a part of an application: {hint}")
        claimed = self._selector({key: table.get(key) for key in ("name", "ip", "tag")}, path)
        gateway = bool(self._one(table, (*path, "gateway"), values.flag))
        if not (claimed.names or claimed.networks or claimed.tags or gateway or doubtful):
            raise self._invalid(path, "this owner covers nothing: give it a name, ip or tag, or gateway = true")
        grantees = None if doubtful else self._tolerated(partial(self._grantees, by, (*path, "by"), gateway), effect)
        return Owner(claimed.names, claimed.networks, claimed.tags, gateway, grantees, self._at(path)[0])

    def _grantees(self, table: Table, path: Path, gateway: bool) -> Selector:
        found = self._selector(table, path)
        if not (found.hosts or found.users):
            raise self._invalid(path, 'an empty by may mean everybody or nobody: give a host or user, "*" for any')
        if gateway and found.users:
            raise self._invalid(
                (*path, "user"), "a gateway is a host, and has no user: give it an entry with only a host"
            )
        return found

    def _rule(self, table: Table, path: Path) -> Rule | None:
        """An unknown key is an attribute that is not known: it never lets more pass."""
        action = self._action(table, (*path, "action"))
        effect = "the rule denies without it" if action == DENY else "the rule never matches"
        doubtful = self._check_entry(table, path, effect)
        client, server = (self._selector(table.get(side, {}), (*path, side)) for side in _KEYS)
        ports, protocols = self._ports(table, path)
        name = self._one(table, (*path, "name"), values.text) or ""
        if doubtful and action != DENY:
            return None
        self._selectors.setdefault(client, self._at((*path, "from")))
        self._selectors.setdefault(server, self._at((*path, "to")))
        return Rule(
            client, server, ports, protocols[0] if len(set(protocols)) == 1 else 0, action, self._at(path)[0], name
        )

    def _test(self, table: Table, path: Path) -> Expectation:
        action = self._action(table, (*path, "expect"))
        self._check_entry(table, path, "it is ignored")
        client, server = (self._party(table.get(side, {}), (*path, side)) for side in _KEYS)
        ports, protocols = self._ports(table, path)
        if not ports or any(first != last for first, last in ports):
            raise self._invalid((*path, "to", "port"), "a test needs a port, and no range: write to = { port = 80 }")
        return Expectation(client, server, [port for port, _ in ports], protocols or [TCP], action, self._at(path))

    def _action(self, table: Table, path: Path) -> str:
        action = self._one(table, path, partial(values.choice, _ACTIONS))
        if action is None:
            raise self._invalid(path, f'this {path[0]} needs {path[-1]} = "allow", "deny" or "audit"')
        return action

    def _ports(self, table: Table, path: Path) -> tuple[tuple[tuple[int, int], ...], tuple[int, ...]]:
        to = table.get("to", {})
        ports = self._many(to, (*path, "to", "port"), values.ports)
        return ports, self._many(to, (*path, "to", "protocol"), values.protocol)

    def _selector(self, table: Table, path: Path) -> Selector:
        found = Selector(
            self._many(table, (*path, "name"), values.name),
            tuple(span for spans in self._many(table, (*path, "ip"), values.network) for span in spans),
            self._many(table, (*path, "tag"), values.tag),
            self._many(table, (*path, "user"), values.user),
            self._many(table, (*path, "host"), values.host),
            self._one(table, (*path, "outside"), values.flag),
        )
        if found.outside and (found.names or found.tags or found.users or found.hosts):
            raise self._invalid(path, "what is outside has no name, tag, user or host: select it by ip")
        for key in (key for key, _ in found.tags if is_slip(key)):
            self._warnings.append(Problem(*self._at((*path, "tag")), f"the tag's key is {key!r}: did you mean group?"))
        return found

    def _party(self, table: Table, path: Path) -> Party:
        """It has the attributes that are stated, and no others."""
        stated = self._selector(table, path)

        def single(key: str, given: Sequence[T], none: T) -> T:
            if len(given) > 1 or any(isinstance(value, str) and is_pattern(value) for value in given):
                raise self._invalid((*path, key), f"a side of a test has one {key}, not a list, pattern or network")
            return given[0] if given else none

        address = single("ip", list({end for span in stated.networks for end in span}), _NO_ADDRESS[str(path[-1])])
        if stated.outside:
            return outsider(address)
        return Party(
            single("name", stated.names, ""),
            address,
            tuple(sorted(stated.tags)),
            single("user", [user for user in stated.users if isinstance(user, int)], -1),
            single("user", [user for user in stated.users if isinstance(user, str)], ""),
            single("host", stated.hosts, ""),
        )

    # shapes ---------------------------------------------------------------------------------------

    def _tables(self, top: Table, key: str) -> list[Table]:
        found = top.get(key, [])
        if not isinstance(found, list) or not all(isinstance(item, dict) for item in found):
            raise self._invalid((key,), f"begin each {key} with [[{key}]], in double brackets")
        return found

    def _check_entry(self, table: Table, path: Path, effect: str) -> bool:
        """Whether a rule or test has unknown keys."""
        self._check_no_default(table, path)
        doubtful = self._warn_of_keys(table, path, _ENTRY_KEYS[str(path[0])], effect)
        for side, keys in _KEYS.items():
            if not isinstance(table.get(side, {}), dict):
                raise self._invalid((*path, side), f'write {side} = {{ name = "web" }}; leave it out for everybody')
            doubtful |= self._warn_of_keys(table.get(side, {}), (*path, side), keys, effect)
        return doubtful

    def _check_no_default(self, table: Table, path: Path) -> None:
        if "default" in table:
            first = "[[owner]]" if path[0] == "owner" else "[[rule]] or [[test]]"
            raise self._invalid((*path, "default"), f"move default to the top, before the first {first}")

    def _warn_of_keys(self, table: Table, path: Path, known: Sequence[str], effect: str) -> bool:
        unknown = [key for key in table if key not in known]
        for key in unknown:
            text = f"the key {values.shown(key)} is unknown, so {effect}: {_hint(key, known)}"
            self._warnings.append(Problem(*self._at((*path, key)), text))
        return bool(unknown)

    def _one(self, table: Table, path: Path, convert: Callable[[object], T]) -> T | None:
        value = table.get(str(path[-1]))
        return None if value is None else self._convert(value, path, convert)

    def _many(self, table: Table, path: Path, convert: Callable[[object], T]) -> tuple[T, ...]:
        value = table.get(str(path[-1]))
        if value == []:
            raise self._invalid(path, f"an empty list may mean all or none: give a {path[-1]}, or leave the key out")
        items = value if isinstance(value, list) else [] if value is None else [value]
        return tuple(self._convert(item, (*path, number), convert) for number, item in enumerate(items))

    def _convert(self, value: object, path: Path, convert: Callable[[object], T]) -> T:
        try:
            return convert(value)
        except ValueError as error:
            raise self._invalid(path, str(error)) from None

    def _invalid(self, path: Path, text: str) -> Invalid:
        return Invalid(*self._at(path), text)
