"""The `appswitch doctor` check that reports the health that the running switch has measured."""

from collections.abc import Iterator

from appswitch.cli.checks import NOTE, OK, PROBLEM, Finding, HostFacts, from_message
from appswitch.model import switch_health

#: Other checks report these kinds of problems, in more detail.
_CHECKED_ELSEWHERE = (switch_health.POLICY, switch_health.TRUST, switch_health.GATEWAY)


def health(facts: HostFacts) -> Iterator[Finding]:
    """Report failing processes and disks as problems, and the status's other problems and its warnings as notes."""
    if (measured := facts.status.get("health")) is None:  # no switch is up, or its version does not measure this
        return
    if all(state == switch_health.SERVING for state in measured["processes"].values()):
        yield Finding(OK, "every process of the switch answers")
    for problem in measured["problems"]:
        if problem["kind"] in (*switch_health.PROCESS_KINDS, *switch_health.DISK_KINDS):
            yield from_message(PROBLEM, problem["text"])
        elif problem["kind"] not in _CHECKED_ELSEWHERE:
            yield Finding(NOTE, problem["text"])
    yield from (from_message(NOTE, warning) for warning in facts.status["warnings"])
