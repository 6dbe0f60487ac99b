"""Classifies each test whose outcome differs under AppSwitch, using its reruns on both sides. It does no I/O."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field

from .outcomes import ABSENT, Outcome, Outcomes, differences


@dataclass
class Judged[L]:
    """The results of one module in one lane, compared with the native run.

    `listed` are the known failures. `fickle` tests sometimes fail natively too. `once` tests failed
    under AppSwitch but passed every rerun. `new` holds all other failures, and must be empty.
    """

    lane: L
    module: str
    natively: int
    passed: int
    listed: list[str] = field(default_factory=list)
    fickle: list[str] = field(default_factory=list)
    once: list[str] = field(default_factory=list)
    new: dict[str, Outcome] = field(default_factory=dict)


def judge[L](
    lane: L,
    module: str,
    natively: Outcomes,
    switched: Outcomes,
    known: Collection[str],
    natively_again: Sequence[Outcomes],
    switched_again: Sequence[Outcomes],
) -> Judged[L]:
    """Classify the tests that differ. Only those that are not `known` have been rerun."""
    ran = [name for name, outcome in natively.items() if outcome.passed]
    judged = Judged(lane, module, len(ran), sum(switched.get(name, ABSENT).passed for name in ran))
    for name, outcome in differences(natively, switched).items():
        if name in known:
            judged.listed.append(name)
        elif any(not again.get(name, ABSENT).passed for again in natively_again):
            judged.fickle.append(name)
        elif switched_again and all(again.get(name, ABSENT).passed for again in switched_again):
            judged.once.append(name)
        else:
            judged.new[name] = outcome
    return judged
