"""Limits the DNS queries or connections that are served at once, and lets the others wait for their turn.

Each one in progress holds descriptors and ports, for seconds if its zone is dead. Every owner, such as a program, has
its own queue and a share of both limits, so that it waits only for its own work.

At most `MAX_IN_FLIGHT` queries await a resolver's answer, or a quarter of the limit of open files, and half as many
through a gateway. Up to `MAX_QUEUED` further ones wait. Beyond that, those of the flooding program get SERVFAIL
(`dns_dropped`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable
from functools import partial
from typing import NamedTuple

from appswitch.limits.fair_share import FairShare
from appswitch.linux.events.timers import Callback, Timer, Timers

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
_UNIT_SIZE = 512

Start = Callable[[Callback], object]
"""Starts a job. It gets the function to call, exactly once, when the job has ended."""


def units_of(query: bytes) -> int:
    """Return how often a query counts against the limits. A long one counts several times, which bounds memory."""
    return 1 + len(query) // _UNIT_SIZE


class _Job(NamedTuple):
    start: Start
    reject: Callback
    units: int
    deadline: float


class FairQueue:
    """Starts or rejects each job, in the order in which its owner has submitted them.

    `on_long` is called again and again while many jobs wait. It must make the clients wait longer, so that the jobs
    may wait for `MAX_EXTENDED_WAIT`.
    """

    def __init__(self, timers: Timers, max_running: int, max_queued: int, on_long: Callback | None = None) -> None:
        self._now = timers.now
        self._on_long = on_long
        self._max_wait = MAX_WAIT if on_long is None else MAX_EXTENDED_WAIT
        self._running = FairShare(max_running)
        self._queued = FairShare(max_queued)
        self._max_units = max_running
        self._queues: dict[Hashable, deque[_Job]] = {}
        self._timer = Timer(timers, self._serve_queues)

    def submit(self, owner: Hashable, start: Start, reject: Callback, units: int = 1) -> None:
        """Start a job, now or later. Call `reject` instead if it cannot wait any longer."""
        if owner not in self._queues and self._running.take(owner, units):
            start(partial(self._on_done, owner, units))
        else:
            self.enqueue(owner, start, reject, units)

    def enqueue(self, owner: Hashable, start: Start, reject: Callback, units: int = 1) -> None:
        """Like `submit`, but always let the job wait for its owner's turn."""
        units = min(units, self._max_units)
        if self._queued.take(owner, units):
            job = _Job(start, reject, units, self._now() + self._max_wait)
            self._queues.setdefault(owner, deque()).append(job)
            self._schedule()
        else:
            reject()

    def is_empty(self) -> bool:
        return not self._queues

    def forget(self, owner: Hashable) -> None:
        """Drop the waiting jobs of an owner that has ended, and count its running ones as done."""
        self._queues.pop(owner, None)
        self._queued.forget(owner)
        self._running.forget(owner)
        self._schedule()

    def close(self) -> None:
        """Reject all waiting jobs."""
        while self._queues:
            for job in self._queues.popitem()[1]:
                job.reject()

    def _on_done(self, owner: Hashable, units: int) -> None:
        self._running.release(owner, units)
        self._schedule()

    def _schedule(self) -> None:
        if self._queues and not self._timer.pending:
            self._timer.start(0)
            if self._on_long is not None and sum(map(len, self._queues.values())) >= LONG_QUEUE:
                self._on_long()

    def _serve_queues(self) -> None:
        for _ in range(QUERIES_PER_TURN):
            served = [self._serve_next(owner) for owner in list(self._queues)]
            if not any(served):
                return
        self._schedule()

    def _serve_next(self, owner: Hashable) -> bool:
        """Start or reject the owner's oldest job. Return False if it must keep waiting."""
        job = self._queues[owner][0]
        has_expired = job.deadline <= self._now()
        if not has_expired and not self._running.take(owner, job.units):
            return False
        queue = self._queues.pop(owner)
        queue.popleft()
        if queue:
            self._queues[owner] = queue  # it is now the last in turn
        self._queued.release(owner, job.units)
        if has_expired:
            job.reject()
        else:
            job.start(partial(self._on_done, owner, job.units))
        return True
