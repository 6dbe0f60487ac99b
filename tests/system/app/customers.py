"""Reads what src/customer.py has printed."""

import re
from pathlib import Path
from typing import NamedTuple

PROGRAM = Path(__file__).parent / "src/customer.py"


class Request(NamedTuple):
    """One request. `way` names its address, and `kind` is "new" or "kept"."""

    way: str
    kind: str
    started_at: float
    ended_at: float
    outcome: str

    @property
    def release(self) -> int | None:
        """The number of the release that has taken the order, or None if the request has failed."""
        match = re.fullmatch(r"200 order \d+, release (\d+)(-\w+)?", self.outcome)
        return int(match[1]) if match else None


def requests_in(output: str, way: str) -> list[Request]:
    lines = (line.split(" ", 3) for line in output.split("\n")[:-1])
    return [Request(way, kind, float(start), float(end), outcome) for kind, start, end, outcome in lines]
