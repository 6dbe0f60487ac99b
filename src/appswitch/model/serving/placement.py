"""Chooses the worker process that will answer a new program's trapped calls.

A worker and its programs take turns on one processor, so programs that call each other should have different workers.
The choice is made before the program runs and is final, so it is a guess from what the other programs do now.

A new program gets a worker without programs if there can be one. Otherwise it avoids, in this order: busy workers, the
workers of programs that it names or that name it, the worker with the likeliest server, and workers with many programs.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from appswitch.model.identity import DOMAIN

#: By default there is a worker for each processor, up to this number.
MAX_DEFAULT_WORKERS = 8
#: A worker counts as busy from this many trapped calls per second: a few percent of its capacity.
BUSY_RATE = 1000.0
#: For this many seconds after its start, a reachable program is assumed to be about to listen.
_STARTUP_TIME = 2.0
#: The age in seconds at which a server is half as likely to be the new program's peer.
_HALF_WEIGHT_AGE = 10.0


class Resident(NamedTuple):
    """A program that a worker already serves. `peer` is true if it or the new program mentions the other by name."""

    age: float
    listens: bool = False
    reachable: bool = False
    peer: bool = False

    @property
    def server_weight(self) -> float:
        """How likely the new program is to call this one. Clients tend to start soon after their servers."""
        weight = 1.0 if self.listens else 0.5 if self.reachable and self.age < _STARTUP_TIME else 0.0
        return weight / (1 + max(0.0, self.age) / _HALF_WEIGHT_AGE)


class Candidate(NamedTuple):
    """A worker that could be chosen. `rate` is its recent number of trapped calls per second."""

    residents: Sequence[Resident] = ()
    rate: float = 0.0


def mentioned_names(argv: Sequence[str]) -> set[str]:
    """Return the possible names and IPv4 addresses in a command line, such as `web` in `curl http://web:80/`."""
    words = re.findall(r"[a-z0-9_.-]+", " ".join(argv[1:]).lower())
    return {word.rstrip(".").removesuffix(f".{DOMAIN}") for word in words}


def choose(candidates: Mapping[int, Candidate]) -> int:
    """Return the best worker's index. Avoid, in this order: load, named peers, the likeliest server, many programs."""
    weights = {index: sum(each.server_weight for each in worker.residents) for index, worker in candidates.items()}
    heaviest = max(weights.values())

    def cost(index: int) -> tuple[float, ...]:
        residents, rate = candidates[index]
        return (
            bool(residents) and rate >= BUSY_RATE,
            sum(resident.peer for resident in residents),
            weights[index] == heaviest > 0,
            len(residents),
            weights[index],
            index,
        )

    return min(candidates, key=cost)
