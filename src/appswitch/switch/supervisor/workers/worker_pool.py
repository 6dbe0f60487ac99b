"""Decides which workers (processes that answer trapped calls) run, and which one serves a new program.

Each worker takes some memory, so a worker that was started on demand exits after 10 s without a program.

There is at most one worker for each usable processor, which the CPU affinity and quota of `appswitch up` decide.
"""

import logging
import os
import time
from collections import deque
from typing import NamedTuple

from appswitch.model.address import unpack
from appswitch.model.apps import app_tags
from appswitch.model.service import program_of
from appswitch.model.serving import placement
from appswitch.model.serving.placement import Candidate, Resident
from appswitch.switch import published_ports
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.settings.effective import Settings
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.table.telemetry import counters

log = logging.getLogger("appswitch.supervisor")

#: Seconds for which a sample of a worker's load counts.
_LOAD_WINDOW = 2.0
#: A rate is measured over at least this many seconds, so that a short burst does not count as load.
_MIN_LOAD_INTERVAL = 0.02


class _Sample(NamedTuple):
    taken_at: float
    calls_so_far: int


class WorkerLoad:
    """Measures a worker's calls per second from its counters. It is sampled when programs start, not by a timer."""

    def __init__(self, counters_path: str) -> None:
        self._counters_path = counters_path
        self.samples: deque[_Sample] = deque()

    def sample(self) -> float:
        """Take a sample, and return the calls per second since the oldest sample in the window."""
        now = time.monotonic()
        try:
            calls = counters.read(self._counters_path)["traps"]
        except OSError:  # no descriptor is left, or the run directory is gone
            return 0.0
        self.samples.append(_Sample(now, calls))
        while self.samples[0].taken_at < now - _LOAD_WINDOW:
            self.samples.popleft()
        since, before = self.samples[0]
        return (calls - before) / max(now - since, _MIN_LOAD_INTERVAL)


class WorkerPool:
    """The first `settings.permanent_workers` always run. The others start for a program, and exit when idle."""

    def __init__(self, context: SupervisorContext, settings: Settings) -> None:
        self._registry, self._children, self._workers = context.registry, context.children, context.roles.workers
        self._listeners = f"{context.run_dir}/l"
        self._permanent = settings.permanent_workers
        #: One for each shared worker. Dedicated workers, which serve programs that have stalled one, come after these.
        self._loads = [WorkerLoad(context.roles.worker_settings(index).counters) for index in range(settings.workers)]

    def is_needed(self, child: Child) -> bool:
        """Return whether this worker, shared or dedicated, must be running."""
        index = self._workers.index(child)
        return index < self._permanent or bool(self._registry.programs_of(index))

    def start_needed(self) -> None:
        for child in self._workers:
            if self.is_needed(child) and not child.alive:
                self._children.start(child)

    def count(self) -> int:
        """Return the number of workers that are running or restarting."""
        return sum(child.alive or self.is_needed(child) for child in self._workers)

    def retire(self, child: Child) -> None:
        """Stop a worker that reports being idle, unless it has been given a program since."""
        if not self.is_needed(child):
            log.debug("%s is idle, and exits", child.role)
            self._children.retire(child)

    def sample_load(self) -> None:
        """Sample the load when a program registers, so that `assign` can measure it when the program attaches."""
        for load, child in zip(self._loads, self._workers, strict=False):
            if child.alive:
                load.sample()

    def on_program_exit(self, entry: ProgramEntry) -> None:
        if entry.worker < len(self._loads):
            self._loads[entry.worker].samples.clear()  # this program may have made those calls

    def running_names(self) -> list[str]:
        """Return the names and addresses that a new program should look for in its variables, newest first."""
        if len(self._loads) == 1:
            return []
        named = [entry for entry in self._registry.attached() if entry.identity.named]
        return placement.offered(name for entry in reversed(named) for name in (*_names_of(entry), _part_name(entry)))

    def assign(self, entry: ProgramEntry) -> int:
        """Choose the worker for a new program, and start it if necessary."""
        candidates = self._candidates(entry)
        running = {index: candidate for index, candidate in candidates.items() if self._workers[index].serving}
        startable = {
            index: candidate
            for index, candidate in candidates.items()
            if index >= self._permanent and not candidate.residents and not self._workers[index].alive
        }
        if any(not candidate.residents for candidate in running.values()):
            startable = {}  # a running worker without programs is as good as a new one
        index = placement.choose((running | startable) or candidates)
        if index in startable:
            self._children.start(self._workers[index])
            if running and not self._workers[index].alive:  # the fork failed
                self._children.dismiss(self._workers[index])
                return placement.choose(running)
        return index

    def distribute(self, entries: list[ProgramEntry]) -> None:
        """Assign adopted programs to workers, in the order of their start. Starts no worker."""
        ordered, listening = sorted(entries, key=lambda entry: entry.number), self._listening()
        residents: dict[int, list[Resident]] = {index: [] for index in range(len(self._loads))}
        by_namespace: dict[int, int] = {}  # containers that share one need the same worker
        for entry in ordered:
            entry.worker = placement.choose({index: Candidate(each) for index, each in residents.items()})
            if entry.container is not None:
                entry.worker = by_namespace.setdefault(entry.namespace, entry.worker)
            residents[entry.worker].append(Resident(ordered[-1].since - entry.since, entry.number in listening))

    def _candidates(self, new: ProgramEntry) -> dict[int, Candidate]:
        """Describe each shared worker by its load and its programs (`residents`), and whether they talk to `new`."""
        if len(self._loads) == 1:
            return {0: Candidate()}
        now, listening = time.time(), self._listening()
        called = {*new.options.link.values(), *placement.mentioned_names(new.argv)}
        awaited = _names_awaited(new)
        own_names, own_part = _names_of(new), _part_name(new)
        residents: dict[int, list[Resident]] = {index: [] for index in range(len(self._loads))}
        for entry in self._registry.attached():
            if entry.worker not in residents:
                continue
            age, listens, names = now - entry.since, entry.number in listening, _names_of(entry)
            if age < placement.STARTUP_TIME and published_ports.has_exited(entry):
                residents[entry.worker].append(Resident(age))  # such as a probe, which is about to be removed
                continue
            is_awaited = not awaited.isdisjoint(names) or new.identity.name in _names_awaited(entry)
            # The parts of an application share a name, so waiting for that tells less than `needs` does.
            is_sibling = entry.identity.name == new.identity.name
            is_named = not called.isdisjoint(names) or new.identity.name in entry.options.link.values()
            resident = Resident(
                age,
                listens=listens,
                reachable=entry.identity.named,
                peer=is_named or is_awaited,
                needed=(is_awaited and not is_sibling) or _part_name(entry) in new.peers or own_part in entry.peers,
                in_variables=not (new.peers.isdisjoint(names) and entry.peers.isdisjoint(own_names)),
            )
            residents[entry.worker].append(resident)
        return {index: Candidate(each, self._loads[index].sample() if each else 0) for index, each in residents.items()}

    def _listening(self) -> set[int]:
        """Return the programs that have a TCP listener. Each listener has a file, named by its instance number."""
        try:
            return {program_of(int(name, 16)) for name in os.listdir(self._listeners)}
        except OSError:
            return set()


def _names_of(entry: ProgramEntry) -> list[str]:
    """Return the names and the address by which clients reach a program."""
    return [name for name in (entry.identity.name, entry.hostname, unpack(entry.identity.vip)) if name]


def _part_name(entry: ProgramEntry) -> str:
    """Return the word by which other parts say that they need this one, or "" if it is no application's part."""
    part = app_tags.part_of(entry.identity.name, entry.identity.tags)
    return placement.part_name(f"{entry.identity.name}/{part}") if part else ""


def _names_awaited(entry: ProgramEntry) -> set[str]:
    """Return the services of a program's `--wait-for`."""
    options = entry.options
    return {options.linked(awaited.name) for awaited in options.wait_for}
