"""Which worker serves a new program.

A worker and its programs take turns on one processor, so programs that call each other should have different workers.
The choice is made before the program has run, and is final: it is a guess from what the others do now.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from appswitch.model.identity import DOMAIN

#: By default there is a worker for each processor, up to this number.
MAX_DEFAULT_WORKERS = 8
#: Trapped calls per second from which a worker counts as busy: a few percent of what it can answer.
BUSY_RATE = 1000.0
#: Seconds after its start in which a program that others can reach may be about to listen.
_STARTUP = 2.0
#: The age in seconds at which a server is half as likely to be the new program's peer.
_HALF_WEIGHT_AGE = 10.0


class Resident(NamedTuple):
    """A program that a worker serves already. `peer`: it names the new program, or the new program names it."""

    age: float
    listens: bool = False
    reachable: bool = False
    peer: bool = False

    @property
    def server_weight(self) -> float:
        """How likely the new program is to call it: clients tend to start soon after their servers."""
        weight = 1.0 if self.listens else 0.5 if self.reachable and self.age < _STARTUP else 0.0
        return weight / (1 + max(0.0, self.age) / _HALF_WEIGHT_AGE)


class Candidate(NamedTuple):
    """A worker. `rate`: its recent trapped calls per second."""

    residents: Sequence[Resident] = ()
    rate: float = 0.0


def words_of(argv: Sequence[str]) -> set[str]:
    """What may be a name or an IPv4 address in a command line, such as `web` in `curl http://web:80/`."""
    words = re.findall(r"[a-z0-9_.-]+", " ".join(argv[1:]).lower())
    return {word.rstrip(".").removesuffix(f".{DOMAIN}") for word in words}


def choose(candidates: Mapping[int, Candidate]) -> int:
    """The index of the best worker. Avoids, in this order: load, named peers, the likeliest server, many programs."""
    weights = {index: sum(each.server_weight for each in worker.residents) for index, worker in candidates.items()}
    heaviest = max(weights.values())

    def cost(index: int) -> tuple[float, ...]:
        residents, rate = candidates[index]
        return (
            bool(residents) and rate >= BUSY_RATE,
            sum(each.peer for each in residents),
            weights[index] == heaviest > 0,
            len(residents),
            weights[index],
            index,
        )

    return min(candidates, key=cost)
