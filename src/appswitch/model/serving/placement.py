"""Chooses the worker process that will answer a new program's trapped calls.

A worker and its programs take turns on one processor, so programs that call each other should have different workers.
The choice is made before the program runs and is final, so it is a guess from what the other programs do now.

A new program gets a worker without programs if there can be one. Otherwise it avoids, in this order: busy workers, the
workers of programs that it needs or waits for, of those in its command line, and of those in its variables, then the
worker with the likeliest server, and workers with many programs. A program that needs or names the new one counts
likewise.

The command line includes `--link`. A variable counts if it has a running program's name or IPv4
address, such as `db` in `DATABASE_URL=postgres://ann:secret@db/shop`. Values that start with `/` are paths, and do not
count. Variables may hold secrets, so they are not sent to the switch. Instead, `run` gets names and addresses of the
host's newest programs, and reports which of them it has found.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from appswitch.model.identity import DOMAIN

#: By default there is a worker for each processor, up to this number.
MAX_DEFAULT_WORKERS = 8
#: A worker counts as busy from this many trapped calls per second: a few percent of its capacity.
BUSY_RATE = 1000.0
#: A new program looks for at most this many names and addresses in its variables, with this many characters in all.
MAX_OFFERED, _MAX_OFFERED_LENGTH = 512, 16 << 10
#: For this many seconds after its start, a reachable program is assumed to be about to listen.
STARTUP_TIME = 2.0
#: The age in seconds at which a server is half as likely to be the new program's peer.
_HALF_WEIGHT_AGE = 10.0


class Resident(NamedTuple):
    """A program that a worker already serves.

    It or the new program may name the other: in `--wait-for` or its application's `needs` (`needed`), on its command
    line (`peer`), or in a variable. Variables count least, because many programs inherit those that only one uses.
    """

    age: float
    listens: bool = False
    reachable: bool = False
    peer: bool = False
    needed: bool = False
    in_variables: bool = False

    @property
    def server_weight(self) -> float:
        """How likely the new program is to call this one. Clients tend to start soon after their servers."""
        weight = 1.0 if self.listens else 0.5 if self.reachable and self.age < STARTUP_TIME else 0.0
        return weight / (1 + max(0.0, self.age) / _HALF_WEIGHT_AGE)


class Candidate(NamedTuple):
    """A worker that could be chosen. `rate` is its recent number of trapped calls per second."""

    residents: Sequence[Resident] = ()
    rate: float = 0.0


def mentioned_names(argv: Sequence[str]) -> set[str]:
    """Return the possible names and IPv4 addresses in a command line, such as `web` in `curl http://web:80/`."""
    words = re.findall(r"[a-z0-9_.-]+", " ".join(argv[1:]).lower())
    return {word.rstrip(".").removesuffix(f".{DOMAIN}") for word in words}


def part_name(label: str) -> str:
    """Return a part's label as one word: `db.shop` for `shop/db`. An application's name stays as it is."""
    return ".".join(reversed(label.split("/")))


def offered(names: Iterable[str]) -> list[str]:
    """Return as many of the first distinct names as fit into a reply to a new program."""
    chosen: dict[str, None] = {}
    length = 0
    for name in names:
        if name and name not in chosen:
            length += len(name)
            if len(chosen) == MAX_OFFERED or length > _MAX_OFFERED_LENGTH:
                break
            chosen[name] = None
    return list(chosen)


def choose(candidates: Mapping[int, Candidate]) -> int:
    """Return the best worker's index. Avoid, in this order: load, named peers, the likeliest server, many programs."""
    weights = {index: sum(each.server_weight for each in worker.residents) for index, worker in candidates.items()}
    likeliest = {
        index: max((each.server_weight for each in worker.residents), default=0.0)
        for index, worker in candidates.items()
    }
    heaviest = max(likeliest.values())

    def cost(index: int) -> tuple[float, ...]:
        residents, rate = candidates[index]
        return (
            bool(residents) and rate >= BUSY_RATE,
            sum(resident.needed for resident in residents),
            sum(resident.peer for resident in residents),
            sum(resident.in_variables for resident in residents),
            likeliest[index] == heaviest > 0,
            len(residents),
            weights[index],
            index,
        )

    return min(candidates, key=cost)
