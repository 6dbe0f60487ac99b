"""Parses the output of the polling client (client.py), and derives outages and caller addresses from it."""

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
    """Parse the complete lines only, because the client may still be writing the last one."""
    rows = (line.split() for line in output.split("\n")[:-1])
    return [Answer(float(time), instance, caller) for time, instance, caller in rows]


def outage(answers: Sequence[Answer], old: str, new: str) -> float:
    """Return the seconds from the old instance's last answer to the new one's first, or infinity if it has none."""
    last = max(answer.time for answer in answers if answer.instance == old)
    return min((answer.time for answer in answers if answer.instance == new), default=math.inf) - last


def distinguishable(first: Sequence[Answer], second: Sequence[Answer]) -> bool:
    """Return whether the server saw each of two clients at a constant address, different from the other's."""
    one, other = ({answer.caller for answer in answers} for answers in (first, second))
    return len(one) == len(other) == 1 and one != other
