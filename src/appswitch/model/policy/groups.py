"""The Verdict type, and the group rule: by default, programs may connect only if their `group` tags agree."""

import operator
from collections.abc import Iterable
from typing import NamedTuple

from appswitch.model.identity import Tags

GROUP = "group"


class Verdict(NamedTuple):
    """An access decision.

    `rule` describes the deciding rule for an operator, and `line` is its line in the policy, or 0. With `audit`, the
    connection is allowed but reported.
    """

    allowed: bool
    rule: str
    audit: bool = False
    line: int = 0

    @property
    def outcome(self) -> str:
        return "audited" if self.audit else "allowed" if self.allowed else "denied"


ALLOWED = Verdict(True, "group")


def is_group_typo(key: str) -> bool:
    """Return whether a tag's key differs from `group` by one letter or by case. Such a tag restricts nothing."""
    lowered = key.lower()
    if key == GROUP or not lowered.isalpha():
        return False
    if len(lowered) == len(GROUP):
        return sorted(lowered) == sorted(GROUP) or sum(map(operator.ne, lowered, GROUP, strict=True)) <= 1
    return GROUP in _without_one_letter(lowered) or lowered in _without_one_letter(GROUP)


def group_typo_warnings(keys: Iterable[str]) -> list[str]:
    return [
        f"the tag {key!r} is not a `group` tag, so it restricts nothing: did you mean group?"
        for key in dict.fromkeys(keys)
        if is_group_typo(key)
    ]


def _without_one_letter(word: str) -> set[str]:
    return {word[:index] + word[index + 1 :] for index in range(len(word))}


def groups(tags: Tags) -> frozenset[str]:
    return frozenset(value for key, value in tags if key == GROUP)


def check(client: Tags, service: Tags) -> Verdict:
    """Allow a connection if neither side has a `group` tag, or if they share a value."""
    if client == service:
        return ALLOWED
    client_groups, service_groups = groups(client), groups(service)
    if client_groups == service_groups or client_groups & service_groups:
        return ALLOWED
    if not client_groups:
        return Verdict(False, f"service has group {_join(service_groups)}, client has none")
    if not service_groups:
        return Verdict(False, f"client has group {_join(client_groups)}, service has none")
    reason = f"client group {_join(client_groups)} and service group {_join(service_groups)} share no value"
    return Verdict(False, reason)


def _join(values: frozenset[str]) -> str:
    return ",".join(sorted(values))
