"""What the polling client printed, and what follows from it. Pure."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple


class Answer(NamedTuple):
    time: float
    instance: str
    """The nginx that answered."""
    caller: str
    """The client's address, as that nginx saw it."""


def parse(output: str) -> list[Answer]:
    """The complete lines; the client may still be writing the last."""
    rows = (line.split() for line in output.split("\n")[:-1])
    return [Answer(float(time), instance, caller) for time, instance, caller in rows]


def outage(answers: Sequence[Answer], old: str, new: str) -> float:
    """Seconds from the last answer of one instance to the first of the next; infinite if that never answered."""
    last = max(answer.time for answer in answers if answer.instance == old)
    return min((answer.time for answer in answers if answer.instance == new), default=math.inf) - last


def distinguishable(first: Sequence[Answer], second: Sequence[Answer]) -> bool:
    """Whether the server saw each of two clients at one address, and not at the same."""
    one, other = ({answer.caller for answer in answers} for answers in (first, second))
    return len(one) == len(other) == 1 and one != other
