"""Stores the recent flows (outcomes of connects). Each process that decides has its own file beside the service table.

A file has one ring buffer (`history.py`) for allowed flows and one for all others, so that a busy host keeps its few
refusals. Totals for each service and verdict follow: a name, the sum of setup times, and a histogram by powers of two.
A `Reach` is the routing decision that lets a program connect to a service, and a `row` is an instance of that service.
"""

import fcntl
import itertools
import logging
import mmap
import os
import struct
from collections.abc import Hashable, Iterator
from typing import NamedTuple

from appswitch.linux.events.clock import now
from appswitch.linux.storage import reserve
from appswitch.model.routing.results import Reach
from appswitch.model.service import Service
from appswitch.model.telemetry import flow as model
from appswitch.model.telemetry.flow import ALLOWED, PASSED, VERDICTS, Flow
from appswitch.table.telemetry import history
from appswitch.table.telemetry.history import MAX_VALUE, VALUE_BITS, Layout, Reading
from appswitch.util.limits.bounded_dict import BoundedDict

log = logging.getLogger("appswitch.flows")

ALLOWED_RING = Layout(0, 16384, 384 << 10)
OTHERS_RING = Layout(ALLOWED_RING.end, 2048, 128 << 10)
#: The size of a name, and the limit on a worker's totals. Further ones are counted together as `(other)`.
_NAME_SIZE, _MAX_TOTALS = 80, 512
_TOTAL = struct.Struct(f"={_NAME_SIZE}s{VALUE_BITS + 2}Q")
SIZE = OTHERS_RING.end + _MAX_TOTALS * _TOTAL.size
#: The service name in the totals for destinations without a name, and for names that do not fit.
OTHER = "(other)"
_PREFIX = "flows-1."  # the number is the format version
#: The name of the slot for the flows that no total includes.
_NOT_COUNTED = b"not counted"


class Entry(NamedTuple):
    """Cached for equal flows: their description's `reference` in `ring`, and their index in `Recorder.totals`.

    `keep_alive` holds the objects whose id() is in the cache key.
    """

    ring: history.Writer
    reference: int
    total: int
    keep_alive: object


class Recorder:
    """Records one process's flows. `started_at` is a connect's start by linux.events.clock, or 0 if not measured."""

    def __init__(self, directory: str) -> None:
        try:
            memory = memoryview(_claim_file(directory))
        except OSError as error:
            log.warning("flows of this process cannot be listed (%s): free space in %s", error.strerror, directory)
            memory = memoryview(mmap.mmap(-1, SIZE))
        self.allowed, self._others = history.Writer(memory, ALLOWED_RING), history.Writer(memory, OTHERS_RING)
        self._names = memory[OTHERS_RING.end :]
        self.totals = self._names.cast("Q")
        self._total_slots = {name: slot for slot, (name, _) in enumerate(_unpack_totals(self._names))}
        self._entries = BoundedDict[Hashable, Entry](OTHERS_RING.records * 2, evict_all=True)
        #: A counter, read by the worker's C extension, that grows whenever all cached entries become invalid.
        self.generation = memoryview(bytearray(8)).cast("Q")

    def add(self, flow: Flow, started_at: int = 0) -> None:
        self._write(self._entry(flow), started_at)

    def add_many(self, flow: Flow, count: int) -> None:
        """Record `count` equal flows without a setup time."""
        ring, reference, total, _ = self._entry(flow)
        timestamp = now()
        for index in range(min(count, ALLOWED_RING.records)):
            ring.add(timestamp + index, reference)
        self.totals[total + 1] += count  # the histogram's first bucket counts flows that were not timed

    def reached(self, program: int, reach: Reach, row: Service, transport: str, started_at: int) -> None:
        """Record a successful connect to the instance `row`. Faster than `add` if the decision `reach` is cached."""
        key = id(reach), id(row), transport
        if (entry := self._entries.get(key)) is None:
            entry = self._entries[key] = self.entry_of(program, reach, row, transport)._replace(keep_alive=(reach, row))
        self._write(entry, started_at)

    def ended(self, program: int, reach: Reach, transport: str, started_at: int, row: Service, code: int) -> None:
        """Record a connect to the instance `row` that ended with the errno `code`, or 0."""
        if code:
            self.add(model.reached(program, reach, row, transport).ended(code), started_at)
        else:
            self.reached(program, reach, row, transport, started_at)

    def mark_copied(self, started_at: int, reason: str) -> None:
        """Add to the flow of the successful connect that began at this time why its data is copied."""
        for ring in (self.allowed, self._others):
            for index, timestamp, microseconds in ring.since(started_at):
                if microseconds != (timestamp - started_at) // 1000 + 1 or not (fields := ring.description_of(index)):
                    continue
                if (flow := Flow(*fields)).verdict in PASSED:
                    ring.amend(index, self._entry(flow._replace(copied=reason)).reference)
                    return

    def entry_of(self, program: int, reach: Reach, row: Service, transport: str) -> Entry:
        return self._entry(model.reached(program, reach, row, transport))

    def _write(self, entry: Entry, started_at: int) -> None:
        ring, reference, total, _ = entry
        timestamp, totals = now(), self.totals
        microseconds = started_at and (timestamp - started_at) // 1000 + 1  # at least 1, since 0 means not measured
        if microseconds > MAX_VALUE:
            microseconds = MAX_VALUE
        ring.add(timestamp, reference | microseconds)
        totals[total] += microseconds
        totals[total + 1 + microseconds.bit_length()] += 1

    def _entry(self, flow: Flow) -> Entry:
        if (entry := self._entries.get(flow)) is None:
            ring = self.allowed if flow.verdict == ALLOWED else self._others
            generation, reference = ring.generation, ring.describe(flow)
            if ring.generation != generation:
                self._entries.clear()
                self.generation[0] += 1
            entry = self._entries[flow] = Entry(ring, reference, self._total_index(flow), None)
        return entry

    def _total_index(self, flow: Flow) -> int:
        """Return the index in `totals` for a flow's service and verdict, allocating it if necessary."""
        name = _NOT_COUNTED if flow.rule == model.ONLY_IPV4 else f"{flow.verdict} {flow.service or OTHER}".encode()
        has_room = len(name) <= _NAME_SIZE and len(self._total_slots) < _MAX_TOTALS - len(VERDICTS) - 1
        # The last slots are kept for each verdict's OTHER, and for the flows that are not counted.
        if name not in self._total_slots and not has_room and name != _NOT_COUNTED:
            name = f"{flow.verdict} {OTHER}".encode()
        offset = self._total_slots.setdefault(name, len(self._total_slots)) * _TOTAL.size
        self._names[offset : offset + len(name)] = name
        return (offset + _NAME_SIZE) // 8


def _claim_file(directory: str) -> mmap.mmap:
    """Lock and map the first file that no running process uses. The mapping keeps the lock."""
    numbers = itertools.count()
    while True:
        fd = os.open(f"{directory}/{_PREFIX}{next(numbers)}", os.O_RDWR | os.O_CREAT, 0o600)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            reserve(fd, SIZE)
            return mmap.mmap(fd, SIZE)
        except BlockingIOError:
            continue
        finally:
            os.close(fd)


def _unpack_totals(data: memoryview | bytes) -> Iterator[tuple[bytes, list[int]]]:
    for name, *numbers in _TOTAL.iter_unpack(data):
        if not name[0]:
            return
        yield name.rstrip(b"\0"), numbers


def _paths(directory: str) -> list[str]:
    return [f"{directory}/{name}" for name in sorted(os.listdir(directory)) if name.startswith(_PREFIX)]


def _open_files(directory: str) -> Iterator[int]:
    for path in _paths(directory):
        if os.path.getsize(path) == SIZE:
            with open(path, "rb") as file:
                yield file.fileno()


def is_complete(directory: str) -> bool:
    """Return whether every process had the disk space for its file."""
    return all(os.path.getsize(path) == SIZE for path in _paths(directory))


def read(
    directory: str, seen: dict[str, int], layouts: tuple[Layout, ...] = (ALLOWED_RING, OTHERS_RING)
) -> list[Reading]:
    """Read all rings. Descriptions are the fields of a `Flow`. Values are microseconds, or 0 if not measured."""
    readings = _read(directory, seen, layouts)
    if not any(flow.rule == model.ONLY_IPV4 for flow in _flows_in(readings)):
        return readings
    everything = _flows_in(_read(directory, {}, (ALLOWED_RING, OTHERS_RING)))
    reached = {(flow.program, flow.port) for flow in everything if flow.verdict in PASSED}
    return [_without_first_tries(reading, reached) for reading in readings]


def _read(directory: str, seen: dict[str, int], layouts: tuple[Layout, ...]) -> list[Reading]:
    return [history.read(fd, layout, seen) for fd in _open_files(directory) for layout in layouts]


def _flows_in(readings: list[Reading]) -> Iterator[Flow]:
    return (Flow(*fields) for reading in readings for fields in reading.descriptions.values())


def _without_first_tries(reading: Reading, reached: set[tuple[int | None, int]]) -> Reading:
    """Drop the refusals at ::1 of clients that have gone on to IPv4. `reached` has their programs and ports."""
    flows = {key: Flow(*fields) for key, fields in reading.descriptions.items()}
    tries = {
        key for key, flow in flows.items() if flow.rule == model.ONLY_IPV4 and (flow.program, flow.port) in reached
    }
    return reading._replace(records=[(at, key, value) for at, key, value in reading.records if key not in tries])


def totals(directory: str) -> dict[tuple[str, str], list[int]]:
    """Map service and verdict to the sum of microseconds, the untimed flows, and the flows below 2, 4, 8, … µs."""
    sums: dict[tuple[str, str], list[int]] = {}
    for fd in _open_files(directory):
        for name, numbers in _unpack_totals(os.pread(fd, SIZE, OTHERS_RING.end)):
            if name == _NOT_COUNTED:
                continue
            verdict, _, service = name.decode().partition(" ")
            before = sums.get((service, verdict), ())
            sums[service, verdict] = list(map(sum, itertools.zip_longest(before, numbers, fillvalue=0)))
    return sums
