"""Which instances of a service get new connections, and in which order they are tried."""

from __future__ import annotations

import math
from bisect import bisect
from collections.abc import Callable, Collection, Sequence
from functools import lru_cache
from hashlib import blake2b
from itertools import accumulate, count
from random import Random

from appswitch.model.program_spec import ProgramSpec
from appswitch.model.service import Service
from appswitch.model.states import HEALTHY, OPEN, SLOW, STALLED

ROUND_ROBIN, RANDOM, SPREAD, LEAST_CONNECTIONS, HASH = METHODS = ProgramSpec.balance.choices
#: These take this host's instances first.
_NEAR_FIRST = (ROUND_ROBIN, RANDOM)
_GOLDEN = (math.sqrt(5) - 1) / 2

Connections = Callable[[Service], int]
"""How many connections to an instance are open."""


def method(instances: Sequence[Service]) -> str:
    """What the service asked for: the word of its first instance rules."""
    return min(instances, key=lambda row: (row.since, row.instance)).balance


def usable(instances: Sequence[Service]) -> list[Service]:
    """The healthy ones; all that are not drained when none is healthy."""
    return [row for row in instances if row.state in HEALTHY] or [row for row in instances if row.state in OPEN]


def endpoint(row: Service) -> str:
    """What stands for one instance in `silent`."""
    return f"{row.real[0]} {row.real[1]}"


def order(
    instances: Sequence[Service],
    turn: int,
    random: Random,
    silent: Collection[str] = (),
    client: bytes = b"",
    connections: Connections | None = None,
    *,
    prefer_local: bool = True,
) -> Sequence[Service]:
    """Every usable instance once, the picked one first; the others follow for when it refuses.

    `turn` counts the connections to this service before. `silent`: real addresses of hosts, and endpoints, that failed
    lately. `client`: its address, for the hash. `connections` is asked only where the choice depends on it.
    Without `prefer_local`, no method takes this host's instances first.
    """
    rows = usable(instances)
    if len(rows) < 2:
        return rows
    chosen = method(instances)
    near_first, counted = prefer_local and chosen in _NEAR_FIRST, chosen == LEAST_CONNECTIONS
    ranks: dict[tuple[bool, bool, bool], list[Service]] = {}
    for row in rows:
        remote = row.host != ""
        failed = remote and bool(silent) and (row.real[0] in silent or endpoint(row) in silent)
        ranks.setdefault((row.state == STALLED, failed, remote and near_first), []).append(row)
        counted = counted or row.state == SLOW  # in turn, all clients would end up in its queue
    ordered: list[Service] = []
    for _, equals in sorted(ranks.items()):
        if len(equals) == 1:
            ordered += equals
        elif chosen == HASH:
            ordered += nearest(equals, client)
        else:
            start = _pick(equals, random.getrandbits(48) if chosen == RANDOM else turn)
            rotated = equals[start:] + equals[:start]
            if counted and connections is not None:
                rotated.sort(key=lambda row: connections(row) / (row.weight or 1))
            ordered += rotated
    return ordered


def period(instances: Sequence[Service]) -> int:
    """After how many turns `order` repeats itself, with nothing silent and `prefer_local`. 0 if it need not."""
    rows, chosen = usable(instances), method(instances)
    if chosen not in (ROUND_ROBIN, SPREAD) or any(row.state == SLOW for row in rows):
        return 0
    ranks: dict[tuple[bool, bool], list[int]] = {}
    for row in rows:
        ranks.setdefault((row.state == STALLED, row.remote and chosen in _NEAR_FIRST), []).append(row.weight or 1)
    return math.lcm(*(shares(tuple(weights))[0][-1] for weights in ranks.values()))


def preferred(instances: Sequence[Service]) -> list[Service]:
    """Those among which `order` picks its first, with nothing silent."""
    rows, near_first = usable(instances), method(instances) in _NEAR_FIRST
    ranks = [(row.state == STALLED, row.remote and near_first) for row in rows]
    best = min(ranks, default=None)
    return [row for row, rank in zip(rows, ranks, strict=True) if rank == best]


def nearest(rows: Sequence[Service], client: bytes) -> list[Service]:
    """In the order of the hash for this client's address."""
    return sorted(rows, key=lambda row: _distance(client, row))


def _pick(rows: Sequence[Service], turn: int) -> int:
    """Whose turn it is. In as many turns as the weights add up to, each is picked as often as its weight says."""
    bounds, step = shares(tuple([row.weight or 1 for row in rows]))
    return bisect(bounds, turn * step % bounds[-1])


@lru_cache(maxsize=256)
def shares(weights: tuple[int, ...]) -> tuple[list[int], int]:
    """Where each one's share of a round ends, and a step that visits all places of the round, well mixed."""
    unit = math.gcd(*weights)
    bounds = list(accumulate(weight // unit for weight in weights))
    total = bounds[-1]
    first = 1 if total == len(weights) else round(total * _GOLDEN)
    return bounds, next(step for step in count(first) if math.gcd(step, total) == 1)


def _distance(client: bytes, row: Service) -> tuple[float, float]:
    """Weighted rendezvous hashing: the same on all hosts, and only an instance's own clients move when it goes."""
    of_program = _fraction(client, f"{row.real[0]} {row.program}")
    return -math.log(of_program) / (row.weight or 1), _fraction(client, str(row.instance))


@lru_cache(maxsize=4096)
def _fraction(client: bytes, name: str) -> float:
    return (int.from_bytes(blake2b(client + name.encode(), digest_size=6).digest()) + 1) / (1 << 48)
