"""Classifies each test whose outcome differs under AppSwitch, using its reruns on both sides. It does no I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from .exceptions import reasons
from .lanes import Lane
from .outcomes import ABSENT, Outcome, Outcomes


@dataclass
class Judged:
    """The results of one module in one lane (user mode and transport), compared with the native run.

    `listed` are the known failures of exceptions.py. `fickle` tests sometimes fail natively too. `once` tests failed
    under AppSwitch but passed every rerun. `new` holds all other failures, and must be empty.
    """

    lane: Lane
    module: str
    natively: int
    passed: int
    listed: list[str] = field(default_factory=list)
    fickle: list[str] = field(default_factory=list)
    once: list[str] = field(default_factory=list)
    new: dict[str, Outcome] = field(default_factory=dict)


def judge(
    lane: Lane,
    module: str,
    natively: Outcomes,
    switched: Outcomes,
    different: Mapping[str, Outcome],
    natively_again: Sequence[Outcomes],
    switched_again: Sequence[Outcomes],
) -> Judged:
    """Classify `different`, the result of outcomes.differences(). Only its unlisted tests have been rerun."""
    ran = [name for name, outcome in natively.items() if outcome.passed]
    judged = Judged(lane, module, len(ran), sum(switched.get(name, ABSENT).passed for name in ran))
    known = reasons(lane.transport)
    for name, outcome in different.items():
        if name in known:
            judged.listed.append(name)
        elif any(not again.get(name, ABSENT).passed for again in natively_again):
            judged.fickle.append(name)
        elif switched_again and all(again.get(name, ABSENT).passed for again in switched_again):
            judged.once.append(name)
        else:
            judged.new[name] = outcome
    return judged
