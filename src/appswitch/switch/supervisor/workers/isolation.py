"""Moves a program that has stalled a worker to a dedicated ("fenced") worker, so that it cannot stall others again.

A worker is a process that answers programs' trapped system calls. Normally many programs share one.

Workers serve their programs in turn, one call each, and the relay 64 packets each, so a flood needs no fence.

Slow swap or a slow file system can get a harmless program fenced too.
"""

import logging
import time
from collections import Counter
from collections.abc import Callable

from appswitch.switch.registry import ProgramEntry, Registry
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.supervisor.children.children import Children

log = logging.getLogger("appswitch.supervisor")

#: After this many stalls by one user's programs within this many seconds, that user's new programs start fenced.
STRIKE_WINDOW, MAX_STRIKES = 600.0, 3
#: The maximum number of fenced workers for one user, and in total. Further programs share them.
MAX_FENCED_PER_USER, MAX_FENCED = 4, 16


class Strikes:
    """Counts the recent stalls that each user's programs have caused."""

    def __init__(self) -> None:
        self._times: dict[int, list[float]] = {}

    def add(self, uid: int, now: float) -> None:
        recent = [moment for moment in self._times.get(uid, ()) if moment > now - STRIKE_WINDOW]
        self._times[uid] = [*recent, now][-MAX_STRIKES:]

    def exceeded(self, uid: int, now: float) -> bool:
        times = self._times.get(uid, [])
        return len(times) == MAX_STRIKES and times[0] > now - STRIKE_WINDOW


class Isolation:
    """Assigns fenced workers. `add_worker` appends one to `workers`, which initially holds only the shared ones."""

    def __init__(
        self, workers: list[Child], add_worker: Callable[[], None], registry: Registry, children: Children
    ) -> None:
        self._workers, self._shared_count = workers, len(workers)
        self._add_worker, self._registry, self._children = add_worker, registry, children
        self._strikes = Strikes()

    def resume(self) -> None:
        """Recreate the fenced workers of the previous supervisor."""
        while any(entry.worker >= len(self._workers) for entry in self._registry.attached()):
            self._add_worker()

    def is_shared(self, child: Child) -> bool:
        return child in self._workers[: self._shared_count]

    def on_stall(self, child: Child, number: int, cause: str) -> int | None:
        """Record that a program (0 if unknown) has stalled a worker, and return the index of its new worker, if any."""
        entry = self._registry.entries.get(number)
        if entry is None or not entry.attached:
            log.error("%s is stalled, and was killed", child.role)
            return None
        identity = entry.identity
        log.error(
            "%s is stalled by program %d (%s, pid %d, user %d): %s. Other programs continue with a new worker; "
"this program gets its own",
            child.role, number, identity.label, entry.pid, identity.uid, cause,
        )  # fmt: skip
        self._strikes.add(identity.uid, time.monotonic())
        entry.fenced = f"held {child.role} up: {cause}"
        return self._choose_worker(identity.uid)

    def worker_for(self, uid: int) -> int | None:
        """Return the fenced worker for a new program of this user, or None if it may use a shared one."""
        if not self._strikes.exceeded(uid, time.monotonic()):
            return None
        index = self._choose_worker(uid)
        if not self._workers[index].alive:
            self._children.start(self._workers[index])
        return index

    def is_needed(self, child: Child) -> bool:
        return self.is_shared(child) or bool(self._registry.programs_of(self._workers.index(child)))

    def on_program_exit(self, entry: ProgramEntry) -> None:
        """Stop a fenced worker whose last program has exited."""
        child = self._workers[entry.worker]
        if not self.is_needed(child) and child.alive:
            self._children.dismiss(child)

    def _choose_worker(self, uid: int) -> int:
        """Return an unused worker if the user may have one more, or else the one with the fewest programs."""
        fenced = [entry for entry in self._registry.attached() if entry.worker >= self._shared_count]
        loads = Counter(entry.worker for entry in fenced)
        own_workers = {entry.worker for entry in fenced if entry.identity.uid == uid}
        free = [index for index in range(self._shared_count, len(self._workers)) if not loads[index]]
        if len(own_workers) < MAX_FENCED_PER_USER and (free or len(loads) < MAX_FENCED):
            if free:
                return free[0]
            self._add_worker()
            return len(self._workers) - 1
        return min(own_workers or loads, key=lambda index: loads[index])
