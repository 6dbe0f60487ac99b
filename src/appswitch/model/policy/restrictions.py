"""Tells whether a policy restricts anything, or one program in particular, beyond the group rule."""

from collections.abc import Iterable

from appswitch.model.policy.party import Party
from appswitch.model.policy.rules import DENY, EVERYBODY, Rule


def denies_anything(default: str, rules: Iterable[Rule]) -> bool:
    return default == DENY or any(rule.action == DENY for rule in rules)


def needs_switch(default: str, rules: Iterable[Rule], program: Party) -> bool:
    """Return whether a denial could be lost if this program ran outside AppSwitch.

    That is so for its connections to the outside, and for a rule that protects its own servers.
    """
    return default == DENY or any(rule.action == DENY and _concerns(rule, program) for rule in rules)


def _concerns(rule: Rule, program: Party) -> bool:
    if rule.server == EVERYBODY or rule.server.outside:
        return rule.client.matches(program, unknown=True)
    return rule.server.matches(program, unknown=True)
