"""Generates the text of a default-deny policy that allows the observed flows, for `appswitch policy suggest`.

A flow record knows a program only by name or address. `SideChooser` turns those into a rule's selectors (`from` and
`to`), and uses the program's tags where they do not last, as for pods.

A program or container is selected by its name, and a part of an application by its tag `app.part` too. A program
without a name is selected by its `--ip`, or else by its tags and user if it still runs. A pod is selected by its
namespace, service account and labels, or else by a pattern of its name. Outside servers are selected by the names that
their clients looked up, or else by address, as outside clients are. Each server also gets tests that deny another
client and another port. Flows that were denied, refused or failed are only listed in a comment.
"""

import json
import re
import textwrap
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import count, product
from typing import NamedTuple

from appswitch.model import domains
from appswitch.model.address import is_link_local, pack, unpack
from appswitch.model.apps import app_tags
from appswitch.model.containers.engine_tags import LABEL, NAMESPACE, SERVICE_ACCOUNT, is_reserved
from appswitch.model.identity import Refusal, check_name
from appswitch.model.policy.document.values import PROTOCOLS
from appswitch.model.policy.party import Party
from appswitch.model.policy.rules import is_pattern
from appswitch.model.telemetry.flow import DENIED, PASSED

#: A port with more outside clients than this is taken to be public.
MAX_OUTSIDE_CLIENTS = 32
_MAX_LISTED = 50

#: The labels that name a workload, and so survive a rollout.
_WORKLOAD_LABELS = {
    LABEL + key
    for key in ("app", "k8s-app", "component", *(f"app.kubernetes.io_{x}" for x in ("name", "instance", "component")))
}
#: Kubernetes generates suffixes from these characters. A CronJob's pods also have a time in their names.
_RANDOM = "[bcdfghjklmnpqrstvwxz2456789]"
_GENERATED_POD = re.compile(rf"(.+?)(?:-{_RANDOM}{{6,10}}|-[0-9]{{8,}})?-{_RANDOM}{{5}}(\.[^.]+\.pod)")


class Side(NamedTuple):
    """The keys of a rule's `from` or `to`. `note` becomes a comment, such as what else the selector matches."""

    name: str = ""
    ip: tuple[str, ...] = ()
    tag: tuple[str, ...] = ()
    user: tuple[int, ...] = ()
    outside: bool = False
    note: str = ""
    domain: tuple[str, ...] = ()


_OUTSIDE = Side(outside=True)


class FlowEnd(NamedTuple):
    """One end of a flow. `label` is a program's name, else its virtual IP, or an outside address or domain."""

    label: str
    outside: bool = False


class ObservedFlow(NamedTuple):
    client: FlowEnd
    server: FlowEnd
    port: int
    protocol: str
    verdict: str

    def __str__(self) -> str:
        return f"{self.client.label} -> {self.server.label} port {self.port}/{self.protocol}"


class Suggestion(NamedTuple):
    """A generated policy. The warnings are also in the text, as comments."""

    text: str
    warnings: list[str]


class _Rule(NamedTuple):
    client: Side
    server: Side
    protocol: str
    ports: tuple[int, ...]


def suggest(
    flows: Iterable[ObservedFlow], programs: Iterable[Party], title: str, gaps: Sequence[str] = ()
) -> Suggestion:
    """Return a policy that allows `flows`. `programs` are running now; `gaps` are warnings about missing flows."""
    observed, sides = sorted({flow for flow in flows if flow.port}), SideChooser(programs)
    ports: dict[tuple[Side, Side, str], set[int]] = defaultdict(set)
    unnamed, unused, overlaps = [], [], []
    for flow in (flow for flow in observed if flow.verdict in PASSED):
        keys = _rule_keys(flow, sides)
        for key in keys:
            ports[key].add(flow.port)
        if not keys:
            unnamed.append(str(flow))
    for flow in (flow for flow in observed if flow.verdict not in PASSED):
        if not any(flow.port in ports.get(key, ()) for key in _rule_keys(flow, sides)):
            unused.append(f"{flow}: {flow.verdict}")
        elif flow.verdict == DENIED:
            overlaps.append(f"{flow} was both allowed and denied, and is allowed here: narrow its rule by tag or user")
    rules = _build_rules(ports)
    warnings = [*gaps, *_truncate(overlaps)]
    warnings += [
        f"port {', '.join(map(str, rule.ports))}/{rule.protocol} of {_describe(rule.server)} had more "
        f"than {MAX_OUTSIDE_CLIENTS} outside clients, so it is open to all of them"
        for rule in rules
        if rule.client == _OUTSIDE
    ]
    if unnamed:
        warnings.append("flows of programs without a name are left out: start them with --name, and suggest again")
    if not rules:
        warnings.append("there is no flow to allow, so this policy denies everything")
    blocks = [_comment(title), *(_comment(f"Warning: {text}") for text in warnings), 'default = "deny"']
    blocks += _comment_list("Left out, because a program without a name gets a new address at each start:", unnamed)
    blocks += _comment_list("Left out, because they never succeeded:", unused)
    blocks += [*map(_rule_text, rules), *_tests(rules)]
    return Suggestion("\n\n".join(blocks) + "\n", warnings)


def _rule_keys(flow: ObservedFlow, sides: SideChooser) -> list[tuple[Side, Side, str]]:
    """Return each (client, server, protocol) that a rule needs to allow a flow, or none if it cannot be expressed."""
    if flow.protocol not in PROTOCOLS or not 0 < flow.port < 65536:
        return []
    ends = flow.client, flow.server
    clients, servers = (_outside_sides(end.label) if end.outside else sides.for_label(end.label) for end in ends)
    return list(product(clients, servers, [flow.protocol]))


def _outside_sides(label: str) -> set[Side]:
    try:
        return {Side(ip=(unpack(pack(label)),), outside=True)}
    except ValueError:
        return {Side(domain=(label,))} if domains.is_name(label) else set()


def _build_rules(ports: dict[tuple[Side, Side, str], set[int]]) -> list[_Rule]:
    """Return one rule per pair and protocol. Outside addresses share a rule only if that allows nothing extra."""
    rules = []
    clients: dict[tuple[Side, str, int], list[str]] = defaultdict(list)
    servers: dict[_Rule, list[str]] = defaultdict(list)
    named: dict[_Rule, list[str]] = defaultdict(list)
    for (client, server, protocol), numbers in ports.items():
        if server.domain:
            named[_Rule(client, _OUTSIDE, protocol, tuple(sorted(numbers)))] += server.domain
        elif client.outside:
            for port in numbers:
                clients[server, protocol, port] += client.ip
        elif server.outside:
            servers[_Rule(client, _OUTSIDE, protocol, tuple(sorted(numbers)))] += server.ip
        else:
            rules.append(_Rule(client, server, protocol, tuple(sorted(numbers))))
    for (server, protocol, port), addresses in clients.items():
        note = "Only the outside clients that were seen. Remove `ip` to admit all."
        exact = Side(ip=tuple(sorted(addresses, key=pack)), outside=True, note=note)
        rules.append(_Rule(_OUTSIDE if len(addresses) > MAX_OUTSIDE_CLIENTS else exact, server, protocol, (port,)))
    for rule, addresses in servers.items():
        note = "Only the outside addresses that were seen. A DNS name may get others."
        rules.append(rule._replace(server=Side(ip=tuple(sorted(addresses, key=pack)), outside=True, note=note)))
    rules += [rule._replace(server=Side(domain=tuple(sorted(names)))) for rule, names in named.items()]
    return sorted(rules)


def _rule_text(rule: _Rule) -> str:
    notes = [_comment(note) for note in dict.fromkeys((rule.client.note, rule.server.note)) if note]
    return "\n".join([*notes, "[[rule]]", *_side_lines(rule), 'action = "allow"'])


def _tests(rules: Sequence[_Rule]) -> Iterator[str]:
    """Yield a passing test for each rule, and for each server, tests that deny an unknown client and an unused port."""
    names = {rule.client.name for rule in rules}
    unknown_client = Side(next(name for number in count(1) if (name := f"stranger-{number}") not in names))
    used = {port for rule in rules for port in rule.ports}
    unused = next((port for port in range(1, 65536) if port not in used), None)
    tested = set()
    for rule in rules:
        test = rule._replace(client=_example(rule.client), server=_example(rule.server))
        yield _test_text(test, "allow")
        if test.server not in tested:
            tested.add(test.server)
            yield _test_text(test._replace(client=unknown_client), "deny")
            if unused:
                yield _test_text(test._replace(ports=(unused,)), "deny")


def _example(side: Side) -> Side:
    """Return a concrete side for a test, with no pattern and at most one address."""
    return side._replace(name=side.name.replace("*", "example"), ip=side.ip[:1], domain=side.domain[:1], note="")


def _test_text(test: _Rule, expected: str) -> str:
    return "\n".join(["[[test]]", *_side_lines(test), f'expect = "{expected}"'])


def _side_lines(rule: _Rule) -> list[str]:
    return [
        f"from = {_inline_table(rule.client)}",
        f"to = {_inline_table(rule.server, port=rule.ports, protocol=rule.protocol)}",
    ]


def _describe(side: Side) -> str:
    return side.name if side.name and not side.tag else _inline_table(side)


def _inline_table(side: Side, **more: object) -> str:
    keys = {"outside": side.outside, "name": side.name, "ip": side.ip, "tag": side.tag, "user": side.user}
    keys |= {"domain": side.domain, **more}
    return "{ " + ", ".join(f"{key} = {_toml_value(value)}" for key, value in keys.items() if value) + " }"


def _toml_value(value: object) -> str:
    """Format a TOML value. JSON is valid TOML for these types, as long as non-ASCII characters are not escaped."""
    return json.dumps(value[0] if isinstance(value, tuple) and len(value) == 1 else value, ensure_ascii=False)


def _comment(text: str, indent: str = "# ") -> str:
    printable = "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)
    return textwrap.fill(
        printable, 80, initial_indent=indent, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False
    )


def _comment_list(heading: str, lines: Collection[str]) -> list[str]:
    return ["\n".join([_comment(heading), *(_comment(line, "#   ") for line in _truncate(lines))])] if lines else []


def _truncate(lines: Collection[str]) -> list[str]:
    """Return the distinct lines, truncated to _MAX_LISTED with a count of the rest."""
    unique = list(dict.fromkeys(lines))
    return unique[:_MAX_LISTED] + [f"and {len(unique) - _MAX_LISTED} more"] * (len(unique) > _MAX_LISTED)


class SideChooser:
    """Chooses selectors, using the attributes of the running programs."""

    def __init__(self, programs: Iterable[Party]) -> None:
        self._by_label: dict[str, list[Party]] = defaultdict(list)
        self._by_workload: dict[str, list[Party]] = defaultdict(list)
        self._also_matched: dict[str, set[str]] = defaultdict(set)
        for party in programs:
            self._by_label[party.label].append(party)
            if party.name and (pattern := _workload_pattern(party.name)):
                self._by_workload[pattern].append(party)
            for key in (*party.names[1:], party.address and unpack(party.address)):
                if key and party.name:
                    self._also_matched[key].add(party.name)
            if party.name and party.label != party.name:
                self._also_matched[party.name].add(party.label)

    def for_label(self, label: str) -> set[Side]:
        """Return the selectors for the programs with this label; none if nothing lasting identifies them."""
        name, part = app_tags.split(label)
        if part is not None:
            return {Side(name, tag=(f"{app_tags.PART}={label}",))} if _is_name(name) else set()
        running = self._by_label.get(label, [])
        others = ", ".join(sorted(self._also_matched.get(label, ())))
        note = others and f"{label} also selects {others}."
        try:
            address = pack(label)
        except ValueError:
            return self._for_name(label, running, note) if _is_name(label) else set()
        if is_link_local(address):
            return {side for party in running if (side := _tag_selector(party))}
        return {Side(ip=(unpack(address),), note=note)}

    def _for_name(self, name: str, running: list[Party], note: str) -> set[Side]:
        """Return the selectors for a name. Pods are selected by their tags or by a name pattern."""
        pattern = _workload_pattern(name)
        if not name.endswith(".pod") or any(NAMESPACE not in dict(party.tags) for party in running):
            return {Side(name, note=note)}
        by_name = Side(pattern, note=f"{pattern} stands for pods whose labels are unknown.") if pattern else Side(name)
        return {_pod_selector(party) or by_name for party in running or self._by_workload.get(pattern, [])} or {by_name}


def _is_name(text: str) -> bool:
    try:
        return check_name(text) == text
    except Refusal:
        return False


def _workload_pattern(name: str) -> str:
    """Return a pattern for the pods of the same workload, or "" if the name is not a generated one."""
    match = _GENERATED_POD.fullmatch(name)
    return f"{match[1]}-*{match[2]}" if match else ""


def _pod_selector(party: Party) -> Side | None:
    """Return a selector for a pod's workload, or None if its tags do not identify one."""
    tags = {key: value for key, value in party.tags if not is_pattern(value)}
    labels = sorted(_WORKLOAD_LABELS & tags.keys())
    if NAMESPACE not in tags or (not labels and tags.get(SERVICE_ACCOUNT, "default") == "default"):
        return None
    chosen = tuple(f"{key}={tags[key]}" for key in (NAMESPACE, SERVICE_ACCOUNT, *labels) if key in tags)
    return Side(tag=chosen, note="Pods are selected by their tags, because their names change at a rollout.")


def _tag_selector(party: Party) -> Side | None:
    """Return a selector for a nameless program, or None. Tags with * or ? are skipped: a rule cannot escape them."""
    tags = tuple(f"{key}={value}" for key, value in party.tags if not is_pattern(value) and not is_reserved(key))
    if not tags or party.uid is None:
        return None
    note = "Widened: a program has no name, so this selects all with its tags and user."
    return Side(tag=tags, user=(party.uid,), note=note)
