"""Plays a generated program natively and under the switch, and compares the results."""

import hypothesis
from hypothesis import HealthCheck, Phase

from .lanes import Difference, Lanes
from .programs import Program, programs


def play(lanes: Lanes, examples: int, seed: int) -> dict[tuple[str, ...], Difference]:
    """Play so many programs, the same for the same seed; the differences found, one of a kind."""
    found: dict[tuple[str, ...], Difference] = {}

    @hypothesis.seed(seed)
    @hypothesis.settings(
        max_examples=examples,
        deadline=None,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @hypothesis.given(programs)
    def draw(program: Program) -> None:
        for difference in lanes.differences(program):
            found.setdefault(difference.kind, difference)

    draw()
    return found


def check(told: list[str]) -> None:
    assert not told, "\n\n".join([f"{len(told)} differences", *told])
