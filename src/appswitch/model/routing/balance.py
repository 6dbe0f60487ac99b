"""Load balancing: orders the instances (listeners) of a service for a new connection or UDP conversation.

Instances are first sorted into tiers: stalled ones come last, then those that failed recently, and local ones may come
first. The service's method (`--balance`) orders each tier. A *turn* is the count of the service's earlier connections.
"""

import math
from bisect import bisect
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace
from functools import lru_cache
from hashlib import blake2b
from itertools import accumulate, count
from random import Random

from appswitch.model.options.program_spec import ProgramSpec
from appswitch.model.service import Service
from appswitch.model.states import FAILING, HEALTHY, OPEN, SLOW, STALLED, UP

ROUND_ROBIN, RANDOM, SPREAD, LEAST_CONNECTIONS, HASH = METHODS = ProgramSpec.balance.choices
#: These methods prefer this host's instances.
_LOCAL_FIRST = (ROUND_ROBIN, RANDOM)
_GOLDEN = (math.sqrt(5) - 1) / 2

Connections = Callable[[Service], int]
"""How many connections to an instance are open."""


def method(instances: Sequence[Service]) -> str:
    """Return the service's balancing method, which is that of its oldest instance."""
    return min(instances, key=lambda row: (row.since, row.instance)).balance


def usable(instances: Sequence[Service]) -> list[Service]:
    """Return the healthy instances or, if there are none, all that are not drained."""
    return [row for row in instances if row.state in HEALTHY] or [row for row in instances if row.state in OPEN]


def must_leave(row: Service, others: Iterable[Service]) -> bool:
    """Return whether UDP fails over: `row` is failing, and the client may reach a healthy instance among `others`."""
    return row.state in FAILING and any(other.state in HEALTHY for other in others)


def undrained(rows: Iterable[Service], is_pinned: Callable[[Service], bool]) -> list[Service]:
    """Return the rows with a UDP conversation's own (pinned) instance as up if it is drained, so that it can stay."""
    return [replace(row, state=UP) if row.state not in OPEN and is_pinned(row) else row for row in rows]


def endpoint(row: Service) -> str:
    """Return the address and port at which other hosts reach the instance, as `failed_peers` lists them."""
    address, port = row.real
    return f"{address} {port}"


def order(
    instances: Sequence[Service],
    turn: int,
    random: Random,
    failed_peers: Collection[str] = (),
    client: bytes = b"",
    connections: Connections | None = None,
    *,
    prefer_local: bool = True,
) -> Sequence[Service]:
    """Return all usable instances: the chosen one first, and then the others in the order of failover.

    `failed_peers` has the host addresses and `endpoint`s that failed recently. `client` is the address to hash.
    `connections` is called only if the order depends on it. Without `prefer_local`, no method prefers this host.
    """
    rows = usable(instances)
    if len(rows) < 2:
        return rows
    chosen = method(instances)
    local_first = prefer_local and chosen in _LOCAL_FIRST
    by_connections = chosen == LEAST_CONNECTIONS
    # The key says whether the rows are stalled, have failed, and yield to local ones. False sorts first.
    tiers: dict[tuple[bool, bool, bool], list[Service]] = {}
    for row in rows:
        remote = row.host != ""
        failed = remote and bool(failed_peers) and (row.real[0] in failed_peers or endpoint(row) in failed_peers)
        tiers.setdefault((row.state == STALLED, failed, remote and local_first), []).append(row)
        by_connections = by_connections or row.state == SLOW  # round-robin would pile up clients in its queue
    ordered: list[Service] = []
    for _, tier in sorted(tiers.items()):
        if len(tier) == 1:
            ordered += tier
        elif chosen == HASH:
            ordered += order_by_hash(tier, client)
        else:
            start = _pick(tier, random.getrandbits(48) if chosen == RANDOM else turn)
            rotated = tier[start:] + tier[:start]
            if by_connections and connections is not None:
                rotated.sort(key=lambda row: connections(row) / (row.weight or 1))
            ordered += rotated
    return ordered


class PreparedOrder:
    """What `order` returns for one client at each turn, prepared once so that no instance is examined again."""

    def __init__(self, tiers: Sequence[list[Service]], chosen: str, client: bytes) -> None:
        self._is_random = chosen == RANDOM
        if chosen == HASH:  # a round of one slot
            self._tiers = [(order_by_hash(tier, client), [1], 1) for tier in tiers]
        else:
            self._tiers = [(tier, *shares(tuple(row.weight or 1 for row in tier))) for tier in tiers]
        #: The turns after which the order repeats, or 0 for never. The last bound is the length of a tier's round.
        self.period = 0 if self._is_random else math.lcm(*(bounds[-1] for _, bounds, _ in self._tiers))

    def order(self, turn: int, random: Random) -> list[Service]:
        ordered: list[Service] = []
        for tier, bounds, step in self._tiers:
            position = random.getrandbits(48) if self._is_random and len(tier) > 1 else turn
            start = bisect(bounds, position * step % bounds[-1])
            ordered += tier[start:] + tier[:start]
        return ordered


def prepare(instances: Sequence[Service], client: bytes) -> PreparedOrder | None:
    """Prepare `order`, given `prefer_local` and no failures. Return None if it depends on the open connections.

    `least-connections` must compare all instances for each connection, because close() is not trapped and any of them
    may have lost connections. The other methods do so only at published ports, for UDP, while an instance is slow, or
    just after a host has failed.
    """
    rows = usable(instances)
    chosen = method(instances)
    if chosen == LEAST_CONNECTIONS or (chosen != HASH and any(row.state == SLOW for row in rows)):
        return None
    tiers: dict[tuple[bool, bool], list[Service]] = {}
    for row in rows:
        tiers.setdefault((row.state == STALLED, row.remote and chosen in _LOCAL_FIRST), []).append(row)
    return PreparedOrder([tier for _, tier in sorted(tiers.items())], chosen, client)


def preferred(instances: Sequence[Service]) -> list[Service]:
    """Return the best tier, from which `order` picks its first instance if none has failed recently."""
    rows = usable(instances)
    local_first = method(instances) in _LOCAL_FIRST
    ranks = [(row.state == STALLED, row.remote and local_first) for row in rows]
    best = min(ranks, default=None)
    return [row for row, rank in zip(rows, ranks, strict=True) if rank == best]


def order_by_hash(rows: Sequence[Service], client: bytes) -> list[Service]:
    """Sort the instances by rendezvous hash for this client's address, best first."""
    return sorted(rows, key=lambda row: _hash_score(client, row))


def _pick(rows: Sequence[Service], turn: int) -> int:
    """Return the index for this turn of a weighted round-robin. In a round, each row is picked by its weight."""
    bounds, step = shares(tuple([row.weight or 1 for row in rows]))
    return bisect(bounds, turn * step % bounds[-1])


@lru_cache(maxsize=256)
def shares(weights: tuple[int, ...]) -> tuple[list[int], int]:
    """Divide a round into slots by weight. Return the cumulative slot counts, and the step from one slot to the next.

    The step is coprime to the total, to visit every slot. For unequal weights, the golden ratio interleaves them.
    """
    unit = math.gcd(*weights)
    bounds = list(accumulate(weight // unit for weight in weights))
    total = bounds[-1]
    first = 1 if total == len(weights) else round(total * _GOLDEN)
    return bounds, next(step for step in count(first) if math.gcd(step, total) == 1)


def _hash_score(client: bytes, row: Service) -> tuple[float, float]:
    """Score by weighted rendezvous hashing: all hosts agree, and removing an instance moves only its own clients."""
    of_program = _fraction(client, f"{row.real[0]} {row.program}")
    return -math.log(of_program) / (row.weight or 1), _fraction(client, str(row.instance))


@lru_cache(maxsize=4096)
def _fraction(client: bytes, name: str) -> float:
    """Hash the arguments to a number in (0, 1]."""
    return (int.from_bytes(blake2b(client + name.encode(), digest_size=6).digest()) + 1) / (1 << 48)
