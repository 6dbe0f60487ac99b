"""The `appswitch doctor` check that the access policy is synced with the cluster, saved and free of conflicts."""

from __future__ import annotations

from collections.abc import Iterator

from appswitch.cli.checks import OK, PROBLEM, Finding, HostFacts, of_sentence
from appswitch.switch.policy import health


def policy(facts: HostFacts) -> Iterator[Finding]:
    summary = facts.status.get("policy")
    if summary is None:  # no switch is up, or its version does not report this
        return
    messages = health.problems(summary, is_gateway=bool(facts.status.get("gateway")))
    problems = [of_sentence(PROBLEM, message) for message in messages]
    yield from problems
    if summary["id"] and not problems:
        yield Finding(OK, f"policy {summary['id']} is in force and saved")
