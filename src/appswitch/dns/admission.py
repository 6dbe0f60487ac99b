"""Limits the DNS queries or connections that are served at once, and lets the others wait for their turn.

Each one in progress holds descriptors and ports, for seconds if its zone is dead. Every owner, such as a program, has
its own queue and a share of both limits, so that it waits only for its own work. Likewise, an owner's queries for a
busy zone get a queue of their own, and leave a part of the owner's share to its other zones.

At most `MAX_IN_FLIGHT` queries await a resolver's answer, or a quarter of the limit of open files, and half as many
through a gateway. Up to `MAX_QUEUED` further ones wait. Beyond that, those of the flooding program get SERVFAIL
(`dns_dropped`).
"""

from collections import Counter, deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from appswitch.dns import message as dns
from appswitch.linux.events.timers import Callback, Timer, Timers
from appswitch.util.limits.fair_share import FairShare

#: The limits on forwarded queries that await a server's answer, and on those that wait to be sent.
MAX_IN_FLIGHT = 4096
MAX_QUEUED = 16384
#: Seconds after which a waiting job is rejected instead of started. The C library has given up by then.
MAX_WAIT = 10.0
#: The same for clients that have the C library's longest timeout.
MAX_EXTENDED_WAIT = 60.0
#: A queue counts as long with this many jobs of all owners, which take a few tenths of a second.
LONG_QUEUE = 256
#: How many queries from one source are handled before others are served. Each costs as much as many datagrams.
QUERIES_PER_TURN = 4
#: A zone is busy while an owner has this many jobs in it.
BUSY_ZONE = 32
#: For each of its zones that is busy, a job leaves this part of a limit to the others.
_SPARE_FRACTION = 1 / 32
_UNIT_SIZE = 512

Zones = tuple[bytes, ...]
"""The zones that a job may depend on, from the widest to the narrowest."""

Start = Callable[[Callback], object]
"""Starts a job. It gets the function to call, exactly once, when the job has ended."""


def units_of(query: bytes) -> int:
    """Return how often a query counts against the limits. A long one counts several times, which bounds memory."""
    return 1 + len(query) // _UNIT_SIZE


def zones_of(query: bytes) -> Zones:
    """Return a query's second-level domain and its parent domain, because the real zone's borders are unknown."""
    try:
        labels = dns.question(query).labels
    except dns.MalformedDns:
        return ()
    widest = b".".join(labels[-2:]).lower()
    return (widest, b".".join(labels[1:]).lower()) if len(labels) > 3 else (widest,)


class _Job(NamedTuple):
    start: Start
    reject: Callback
    units: int
    zones: Zones
    deadline: float


class _ZoneCounts(Counter[bytes]):
    """The number of an owner's jobs in each zone."""

    def busy(self, zones: Zones) -> list[bytes]:
        return [zone for zone in zones if self.get(zone, 0) >= BUSY_ZONE]

    def change(self, zones: Zones, difference: int) -> None:
        for zone in zones:
            if count := self.pop(zone, 0) + difference:
                self[zone] = count


@dataclass(slots=True)
class _OwnerLoad:
    """The zones of an owner's running and waiting jobs."""

    running: _ZoneCounts = field(default_factory=_ZoneCounts)
    waiting: _ZoneCounts = field(default_factory=_ZoneCounts)


#: An owner, and a zone in which many of its jobs wait, or None for all others.
_QueueKey = tuple[Hashable, bytes | None]


class FairQueue:
    """Starts or rejects each job, in the order in which its owner has submitted them, unless a zone is busy.

    `on_long` is called again and again while many jobs wait. It must make the clients wait longer, so that the jobs
    may wait for `MAX_EXTENDED_WAIT`.
    """

    def __init__(self, timers: Timers, max_running: int, max_queued: int, on_long: Callback | None = None) -> None:
        self._now = timers.now
        self._on_long = on_long
        self._max_wait = MAX_WAIT if on_long is None else MAX_EXTENDED_WAIT
        self._running = FairShare(max_running)
        self._queued = FairShare(max_queued)
        self._max_running, self._max_queued = max_running, max_queued
        self._queues: dict[_QueueKey, deque[_Job]] = {}
        self._loads: dict[Hashable, _OwnerLoad] = {}
        self._timer = Timer(timers, self._serve_queues)

    def submit(self, owner: Hashable, start: Start, reject: Callback, units: int = 1, zones: Zones = ()) -> None:
        """Start a job, now or later. Call `reject` instead if it cannot wait any longer."""
        if self._queue_key(owner, zones) not in self._queues and self._may_run(owner, units, zones):
            self._start(owner, start, units, zones)
        else:
            self.enqueue(owner, start, reject, units, zones)

    def enqueue(self, owner: Hashable, start: Start, reject: Callback, units: int = 1, zones: Zones = ()) -> None:
        """Like `submit`, but always let the job wait for its owner's turn."""
        units = min(units, self._max_running)
        load = self._loads.get(owner) or _OwnerLoad()
        if not self._queued.take(owner, units, _spare(self._max_queued, load.waiting.busy(zones))):
            reject()
            return
        job = _Job(start, reject, units, zones, self._now() + self._max_wait)
        self._queues.setdefault(self._queue_key(owner, zones), deque()).append(job)
        load.waiting.change(zones, 1)
        self._keep(owner, load)
        self._schedule()

    def is_empty(self) -> bool:
        return not self._queues

    def forget(self, owner: Hashable) -> None:
        """Drop the waiting jobs of an owner that has ended, and count its running ones as done."""
        self._queues = {key: queue for key, queue in self._queues.items() if key[0] != owner}
        self._loads.pop(owner, None)
        self._queued.forget(owner)
        self._running.forget(owner)
        self._schedule()

    def close(self) -> None:
        """Reject all waiting jobs."""
        while self._queues:
            for job in self._queues.popitem()[1]:
                job.reject()

    def _queue_key(self, owner: Hashable, zones: Zones) -> _QueueKey:
        """Return the queue for a new job: that of its narrowest busy zone, if any."""
        if (load := self._loads.get(owner)) is not None:
            for zone in reversed(zones):
                if load.running[zone] + load.waiting[zone] >= BUSY_ZONE:
                    return owner, zone
        return owner, None

    def _may_run(self, owner: Hashable, units: int, zones: Zones) -> bool:
        """Take a job's units from its owner's share, and return whether that has succeeded."""
        load = self._loads.get(owner)
        return self._running.take(owner, units, _spare(self._max_running, load.running.busy(zones)) if load else 0)

    def _start(self, owner: Hashable, start: Start, units: int, zones: Zones) -> None:
        load = self._loads.get(owner) or _OwnerLoad()
        load.running.change(zones, 1)
        self._keep(owner, load)
        start(partial(self._on_done, owner, load, units, zones))

    def _on_done(self, owner: Hashable, load: _OwnerLoad, units: int, zones: Zones) -> None:
        self._running.release(owner, units)
        if self._loads.get(owner) is load:  # otherwise the owner has been forgotten
            load.running.change(zones, -1)
            self._keep(owner, load)
        self._schedule()

    def _keep(self, owner: Hashable, load: _OwnerLoad) -> None:
        """Remember an owner's load, unless it is empty."""
        if load.running or load.waiting:
            self._loads[owner] = load
        else:
            self._loads.pop(owner, None)

    def _schedule(self) -> None:
        if self._queues and not self._timer.pending:
            self._timer.start(0)
            if self._on_long is not None and sum(map(len, self._queues.values())) >= LONG_QUEUE:
                self._on_long()

    def _serve_queues(self) -> None:
        for _ in range(QUERIES_PER_TURN):
            served = [self._serve_next(key) for key in list(self._queues)]
            if not any(served):
                return
        self._schedule()

    def _serve_next(self, key: _QueueKey) -> bool:
        """Start or reject a queue's oldest job. Return False if it must keep waiting."""
        owner, job = key[0], self._queues[key][0]
        has_expired = job.deadline <= self._now()
        if not has_expired and not self._may_run(owner, job.units, job.zones):
            return False
        queue = self._queues.pop(key)
        queue.popleft()
        if queue:
            self._queues[key] = queue  # it is now the last in turn
        self._queued.release(owner, job.units)
        if (load := self._loads.get(owner)) is not None:
            load.waiting.change(job.zones, -1)
            self._keep(owner, load)
        if has_expired:
            job.reject()
        else:
            self._start(owner, job.start, job.units, job.zones)
        return True


def _spare(limit: int, busy_zones: list[bytes]) -> int:
    return int(limit * _SPARE_FRACTION * len(busy_zones))
