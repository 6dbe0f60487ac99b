"""Parses and validates the TOML text of a policy (docs/guides/policy.md) into rules, tests and owners."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from ipaddress import IPv4Network
from itertools import islice
from typing import Any, NamedTuple
lazy import difflib
lazy import tomllib

from appswitch.model import domains
from appswitch.model.apps import app_tags
from appswitch.model.policy.document import values
from appswitch.model.policy.document.positions import KeyPath, Positions
from appswitch.model.policy.groups import GROUP, is_group_typo
from appswitch.model.policy.owners import Owner, Owners
from appswitch.model.policy.party import NO_UID, Party, outsider
from appswitch.model.policy.rule_index import RuleIndex, compile_rules
from appswitch.model.policy.rules import ALLOW, AUDIT, DENY, Rule, Selector, is_pattern
from appswitch.model.policy.verdict import Policy
from appswitch.model.service import TCP
from appswitch.model.virtual_ip import DEFAULT_RANGE
from appswitch.util import previous_release
from appswitch.util.text import toml_errors, toml_version
from appswitch.util.text.toml_limits import TooComplex, check_limits

#: The maximum size of a policy in bytes, and its maximum number of rules.
MAX_POLICY_SIZE, MAX_RULES = 4 << 20, 20_000
MAX_OWNERS = 1000
_DEFAULT_NETWORK = IPv4Network(DEFAULT_RANGE)
_ACTIONS = ALLOW, DENY, AUDIT
_CLIENT_KEYS = "name", "ip", "tag", "user", "host", "outside"
_SIDE_KEYS = {"from": _CLIENT_KEYS, "to": (*_CLIENT_KEYS, "domain", "port", "protocol")}
_TOP_KEYS = "default", "rule", "test", "owner"
_ENTRY_KEYS = {"rule": ("name", *_SIDE_KEYS, "action"), "test": ("name", *_SIDE_KEYS, "expect")}
_OWNER_KEYS, _BY_KEYS = ("name", "ip", "tag", "gateway", "by"), ("host", "user")
_MAX_UNKNOWN_KEYS = 1000
_SUGGESTIONS = {"group": 'tag = "group=…"', "address": "ip", "cidr": "ip"}
_SUGGESTIONS |= {"port": "to.port", "protocol": "to.protocol", "domain": "to.domain", "fqdn": "to.domain"}
#: Addresses for the sides of a test that state none. They are in no network, and differ from each other.
_NO_ADDRESS = {"from": b"", "to": b"\0"}
TomlTable = dict[str, Any]


class Problem(NamedTuple):
    line: int
    column: int
    text: str


class Invalid(Exception):
    """Raised when a text is not a valid policy."""

    def __init__(self, line: int, column: int, text: str) -> None:
        super().__init__(f"line {line}, column {column}: {text}")
        self.problem = Problem(line, column, text)


class UnknownKeys(Invalid):
    """Raised when a new policy has unknown keys. `problems` lists them all."""

    def __init__(self, problems: list[Problem]) -> None:
        super().__init__(*problems[0])
        self.problems = problems


class Expectation(NamedTuple):
    """One [[test]] entry. `position` is its line and column."""

    client: Party
    server: Party
    ports: Sequence[int]
    protocols: Sequence[int]
    action: str
    position: tuple[int, int]


class PolicyDocument(NamedTuple):
    """A parsed policy. `compiled` has the rules for RuleIndex, and `selectors` the first line and column of each."""

    default: str
    default_line: int
    rules: list[Rule]
    compiled: bytes
    tests: list[Expectation]
    selectors: dict[Selector, tuple[int, int]]
    warnings: list[Problem]
    owners: Sequence[Owner] = ()

    def policy(self, title: str, network: IPv4Network = _DEFAULT_NETWORK) -> Policy:
        """Return the enforceable policy. `network` is the range from which names get their virtual IPs."""
        owners = Owners(self.owners, title, network)
        return Policy(title, RuleIndex(self.compiled), self.default, self.default_line, owners)


def read(text: str, *, allow_unknown_keys: bool = False) -> PolicyDocument:
    """Parse a new policy. Raises Invalid if it is wrong, and UnknownKeys unless such keys are allowed."""
    try:
        check_limits(_normalize_newlines(text))
    except TooComplex as error:
        raise Invalid(error.line, error.column, f"{error.reason}: write as in to = {{ port = 80 }}") from None
    return _read(text, strict=not allow_unknown_keys)


def read_stored(text: str) -> PolicyDocument:
    """Parse a policy that was applied before, perhaps by a release with fewer checks. Raises Invalid if it is wrong."""
    return _read(text, strict=False, stored=True)


def _read(text: str, *, strict: bool, stored: bool = False) -> PolicyDocument:

    text = _normalize_newlines(text)
    try:
        top, positions = tomllib.loads(text), Positions(text)
    except RecursionError:
        raise Invalid(1, 1, "its brackets are nested too deeply") from None
    except ValueError as error:
        raise _syntax_error(text, str(error)) from None
    if not stored:
        _check_toml_version(text)
    if strict and (unknown := list(islice(_unknown_keys(top, positions), _MAX_UNKNOWN_KEYS))):
        raise UnknownKeys(sorted(unknown))
    return _Reader(positions, stored=stored).document(top)


def _check_toml_version(text: str) -> None:
    """Raise Invalid unless the text is TOML 1.0, because each host parses it again with its own Python."""
    if found := next(toml_version.new_syntax(text), None):
        reason = f"{found.description} needs TOML 1.1, which {previous_release.HOSTS_WITHOUT_TOML_1_1} cannot read"
        raise Invalid(*toml_errors.position_at(text, found.offset), f"{reason}: {found.remedy}")


def _normalize_newlines(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _unknown_keys(top: TomlTable, positions: Positions) -> Iterator[Problem]:
    """Yield a problem for each unknown key. Keys are checked before values: a misspelt key explains a missing one."""
    tables: list[tuple[KeyPath, object, Sequence[str]]] = [((), top, _TOP_KEYS)]
    for kind, keys in _ENTRY_KEYS.items():
        for number, entry in enumerate(top[kind] if isinstance(top.get(kind), list) else ()):
            if isinstance(entry, dict) and "default" not in entry:  # a misplaced default has its own error
                tables.append(((kind, number), entry, keys))
                tables += [((kind, number, side), entry.get(side), known) for side, known in _SIDE_KEYS.items()]
    for number, entry in enumerate(top["owner"] if isinstance(top.get("owner"), list) else ()):
        if isinstance(entry, dict) and "default" not in entry:
            tables += [(("owner", number), entry, _OWNER_KEYS), (("owner", number, "by"), entry.get("by"), _BY_KEYS)]
    for path, table, known in tables:
        for key in table if isinstance(table, dict) else ():
            if key not in known:
                text = f"unknown key {values.format_value(key)}: {_hint(key, known)}"
                yield Problem(*positions.of((*path, key)), text)


def _hint(key: str, known: Sequence[str]) -> str:

    candidates = _SUGGESTIONS | {name: name for name in known}
    similar = difflib.get_close_matches(key[:80].lower(), candidates, 1)
    return f"did you mean {candidates[similar[0]]}?" if similar else f"the keys here are {', '.join(known)}"


def _syntax_error(text: str, error: str) -> Invalid:
    line, column = toml_errors.position(text, error)
    hint = toml_errors.character_hint(text, error) or 'write as in to = { name = "db", port = 5432 }, on one line'
    return Invalid(line, column, f"this is not TOML ({error.partition(' (at ')[0]}): {hint}")


class _Reader:
    """Converts the tables that tomllib returns into a PolicyDocument, and collects warnings."""

    def __init__(self, positions: Positions, *, stored: bool) -> None:
        self._position, self._stored = positions.of, stored
        self._warnings: list[Problem] = []
        self._selectors: dict[Selector, tuple[int, int]] = {}

    def document(self, top: TomlTable) -> PolicyDocument:
        self._warn_of_unknown_keys(top, (), _TOP_KEYS, "it is ignored")
        default = self._optional_value(top, ("default",), partial(values.choice, (GROUP, ALLOW, DENY)))
        tables = self._tables(top, "rule")
        if len(tables) > MAX_RULES:
            raise self._invalid(("rule", MAX_RULES), f"a policy has at most {MAX_RULES} rules: use lists or patterns")
        rules = [rule for number, table in enumerate(tables) if (rule := self._rule(table, ("rule", number)))]
        tests = [self._test(table, ("test", number)) for number, table in enumerate(self._tables(top, "test"))]
        line = self._position(("default",))[0] if default else 0
        compiled, owners = compile_rules(rules), self._owners(top)
        return PolicyDocument(default or GROUP, line, rules, compiled, tests, self._selectors, self._warnings, owners)

    def _owners(self, top: TomlTable) -> list[Owner]:
        tables = self._tolerated(partial(self._tables, top, "owner"), "it is ignored") or []
        if len(tables) > MAX_OWNERS and not self._stored:
            raise self._invalid(("owner", MAX_OWNERS), f"a policy has at most {MAX_OWNERS} owners: use lists")
        readers = (partial(self._owner, table, ("owner", number)) for number, table in enumerate(tables))
        return [owner for reader in readers if (owner := self._tolerated(reader, "the entry is ignored"))]

    def _tolerated[T](self, read_part: Callable[[], T | None], effect: str) -> T | None:
        """Call `read_part`. In a stored policy an error is only a warning: releases stored any unknown key."""
        try:
            return read_part()
        except Invalid as invalid:
            if not self._stored:
                raise
            self._warnings.append(invalid.problem._replace(text=f"{invalid.problem.text} ({effect})"))
            return None

    def _owner(self, table: TomlTable, path: KeyPath) -> Owner:
        """Parse an [[owner]]. An entry with unknown keys still reserves what it names, but grants it to nobody."""
        self._check_no_default(table, path)
        by, by_path, effect = table.get("by"), (*path, "by"), "the entry grants nothing"
        if not isinstance(by, dict):
            raise self._invalid(by_path, 'an owner needs by = { host = "db-*", user = "postgres" }, or one of them')
        has_unknown_keys = self._warn_of_unknown_keys(table, path, _OWNER_KEYS, effect)
        has_unknown_keys |= self._warn_of_unknown_keys(by, by_path, _BY_KEYS, effect)
        if isinstance(name := table.get("name"), str) and app_tags.split(name)[1]:
            hint = f"write tag = {values.format_value(f'{app_tags.PART}={name}')}"
            raise self._invalid((*path, "name"), f"{values.format_value(name)} is a part of an application: {hint}")
        claimed = self._selector({key: table.get(key) for key in ("name", "ip", "tag")}, path)
        gateway = bool(self._optional_value(table, (*path, "gateway"), values.flag))
        if not (claimed.names or claimed.networks or claimed.tags or gateway or has_unknown_keys):
            raise self._invalid(path, "this owner covers nothing: give it a name, ip or tag, or gateway = true")
        grantees = None if has_unknown_keys else self._tolerated(partial(self._grantees, by, by_path, gateway), effect)
        return Owner(claimed.names, claimed.networks, claimed.tags, gateway, grantees, self._position(path)[0])

    def _grantees(self, table: TomlTable, path: KeyPath, gateway: bool) -> Selector:
        selector = self._selector(table, path)
        if not (selector.hosts or selector.users):
            raise self._invalid(path, 'an empty by may mean everybody or nobody: give a host or user, "*" for any')
        if gateway and selector.users:
            raise self._invalid(
                (*path, "user"), "a gateway is a host, and has no user: give it an entry with only a host"
            )
        return selector

    def _rule(self, table: TomlTable, path: KeyPath) -> Rule | None:
        """Parse a [[rule]]. Unknown keys must never allow more, so return None if a non-deny rule has any."""
        action = self._action(table, (*path, "action"))
        effect = "the rule denies without it" if action == DENY else "the rule never matches"
        has_unknown_keys = self._check_entry(table, path, effect)
        client, server = (self._selector(table.get(side, {}), (*path, side)) for side in _SIDE_KEYS)
        if (with_domains := self._tolerated(partial(self._with_domains, server, table, path), effect)) is None:
            has_unknown_keys = True
        server = with_domains or server
        ports, protocols = self._ports(table, path)
        name = self._optional_value(table, (*path, "name"), values.text) or ""
        if has_unknown_keys and action != DENY:
            return None
        self._selectors.setdefault(client, self._position((*path, "from")))
        self._selectors.setdefault(server, self._position((*path, "to")))
        protocol = protocols[0] if len(set(protocols)) == 1 else 0  # 0 means any
        return Rule(client, server, ports, protocol, action, self._position(path)[0], name)

    def _with_domains(self, server: Selector, table: TomlTable, path: KeyPath) -> Selector:
        """Add the `to.domain` of a rule or test to its selector."""
        path = (*path, "to", "domain")
        if not (patterns := self._value_list(table.get("to", {}), path, values.domain)):
            return server
        if server.outside is False or server.names or server.tags or server.users or server.hosts:
            raise self._invalid(path, "a domain is outside, and has no name, tag, user or host: give it its own rule")
        return server._replace(outside=True, domains=patterns)

    def _test(self, table: TomlTable, path: KeyPath) -> Expectation:
        action = self._action(table, (*path, "expect"))
        self._check_entry(table, path, "it is ignored")
        client, server = (self._party(table.get(side, {}), (*path, side)) for side in _SIDE_KEYS)
        server = self._tolerated(partial(self._named_server, table, path), "it is ignored") or server
        ports, protocols = self._ports(table, path)
        if not ports or any(first != last for first, last in ports):
            raise self._invalid((*path, "to", "port"), "a test needs a port, and no range: write to = { port = 80 }")
        single_ports = [port for port, _ in ports]
        return Expectation(client, server, single_ports, protocols or [TCP], action, self._position(path))

    def _named_server(self, table: TomlTable, path: KeyPath) -> Party | None:
        """Return the server of a test that has a `domain`, or None. A list is an address with several names."""
        stated = self._with_domains(self._selector(table.get("to", {}), (*path, "to")), table, path)
        if any(name.startswith(domains.WILDCARD) for name in stated.domains):
            raise self._invalid((*path, "to", "domain"), 'a test needs a name such as "www.example.com", not a pattern')
        address = self._party(table.get("to", {}), (*path, "to")).address or b""
        return outsider(address, stated.domains) if stated.domains else None

    def _action(self, table: TomlTable, path: KeyPath) -> str:
        action = self._optional_value(table, path, partial(values.choice, _ACTIONS))
        if action is None:
            raise self._invalid(path, f'this {path[0]} needs {path[-1]} = "allow", "deny" or "audit"')
        return action

    def _ports(self, table: TomlTable, path: KeyPath) -> tuple[tuple[tuple[int, int], ...], tuple[int, ...]]:
        to = table.get("to", {})
        ports = self._value_list(to, (*path, "to", "port"), values.ports)
        return ports, self._value_list(to, (*path, "to", "protocol"), values.protocol)

    def _selector(self, table: TomlTable, path: KeyPath) -> Selector:
        selector = Selector(
            self._value_list(table, (*path, "name"), values.name),
            tuple(span for spans in self._value_list(table, (*path, "ip"), values.network) for span in spans),
            self._value_list(table, (*path, "tag"), values.tag),
            self._value_list(table, (*path, "user"), values.user),
            self._value_list(table, (*path, "host"), values.host),
            self._optional_value(table, (*path, "outside"), values.flag),
        )
        if selector.outside and (selector.names or selector.tags or selector.users or selector.hosts):
            raise self._invalid(path, "what is outside has no name, tag, user or host: select it by ip or domain")
        for key in (key for key, _ in selector.tags if is_group_typo(key)):
            text = f"the tag's key is {key!r}: did you mean group?"
            self._warnings.append(Problem(*self._position((*path, "tag")), text))
        return selector

    def _party(self, table: TomlTable, path: KeyPath) -> Party:
        """Parse one side of a test into a party that has only the stated attributes."""
        stated = self._selector(table, path)

        def single[T](key: str, given: Sequence[T], default: T) -> T:
            if len(given) > 1 or any(isinstance(value, str) and is_pattern(value) for value in given):
                raise self._invalid((*path, key), f"a side of a test has one {key}, not a list, pattern or network")
            return given[0] if given else default

        address = single("ip", list({end for span in stated.networks for end in span}), _NO_ADDRESS[str(path[-1])])
        if stated.outside:
            return outsider(address)
        return Party(
            single("name", stated.names, ""),
            address,
            tuple(sorted(stated.tags)),
            single("user", [user for user in stated.users if isinstance(user, int)], NO_UID),
            single("user", [user for user in stated.users if isinstance(user, str)], ""),
            single("host", stated.hosts, ""),
        )

    def _tables(self, top: TomlTable, key: str) -> list[TomlTable]:
        tables = top.get(key, [])
        if not isinstance(tables, list) or not all(isinstance(item, dict) for item in tables):
            raise self._invalid((key,), f"begin each {key} with [[{key}]], in double brackets")
        return tables

    def _check_entry(self, table: TomlTable, path: KeyPath, effect: str) -> bool:
        """Check the structure of a rule or test. Return whether it has unknown keys."""
        self._check_no_default(table, path)
        has_unknown_keys = self._warn_of_unknown_keys(table, path, _ENTRY_KEYS[str(path[0])], effect)
        for side, keys in _SIDE_KEYS.items():
            if not isinstance(table.get(side, {}), dict):
                raise self._invalid((*path, side), f'write {side} = {{ name = "web" }}; leave it out for everybody')
            has_unknown_keys |= self._warn_of_unknown_keys(table.get(side, {}), (*path, side), keys, effect)
        return has_unknown_keys

    def _check_no_default(self, table: TomlTable, path: KeyPath) -> None:
        if "default" in table:
            first = "[[owner]]" if path[0] == "owner" else "[[rule]] or [[test]]"
            raise self._invalid((*path, "default"), f"move default to the top, before the first {first}")

    def _warn_of_unknown_keys(self, table: TomlTable, path: KeyPath, known: Sequence[str], effect: str) -> bool:
        """Add a warning for each unknown key. Return whether there were any."""
        unknown = [key for key in table if key not in known]
        for key in unknown:
            text = f"the key {values.format_value(key)} is unknown, so {effect}: {_hint(key, known)}"
            self._warnings.append(Problem(*self._position((*path, key)), text))
        return bool(unknown)

    def _optional_value[T](self, table: TomlTable, path: KeyPath, convert: Callable[[object], T]) -> T | None:
        """Return the converted value of the last key in `path`, or None if it is absent."""
        value = table.get(str(path[-1]))
        return None if value is None else self._convert(value, path, convert)

    def _value_list[T](self, table: TomlTable, path: KeyPath, convert: Callable[[object], T]) -> tuple[T, ...]:
        """Return the converted values of the last key in `path`, which may hold one value or a list."""
        value = table.get(str(path[-1]))
        if value == []:
            raise self._invalid(path, f"an empty list may mean all or none: give a {path[-1]}, or leave the key out")
        items = value if isinstance(value, list) else [] if value is None else [value]
        return tuple(self._convert(item, (*path, number), convert) for number, item in enumerate(items))

    def _convert[T](self, value: object, path: KeyPath, convert: Callable[[object], T]) -> T:
        try:
            return convert(value)
        except ValueError as error:
            raise self._invalid(path, str(error)) from None

    def _invalid(self, path: KeyPath, text: str) -> Invalid:
        return Invalid(*self._position(path), text)
