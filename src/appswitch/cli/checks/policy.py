"""Checks that the policy is synced, saved and free of conflicts."""

from __future__ import annotations

from collections.abc import Iterator

from appswitch.cli.checks import OK, PROBLEM, Facts, Finding, of_sentence
from appswitch.switch.policy import health


def policy(facts: Facts) -> Iterator[Finding]:
    summary = facts.status.get("policy")
    if summary is None:  # no switch, or an older one
        return
    sentences = health.problems(summary, is_gateway=bool(facts.status.get("gateway")))
    problems = [of_sentence(PROBLEM, sentence) for sentence in sentences]
    yield from problems
    if summary["id"] and not problems:
        yield Finding(OK, f"policy {summary['id']} is in force and saved")
