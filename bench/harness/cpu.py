"""Reads CPU time from /proc: the number of idle cores, and the time used by single processes."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Collection
from pathlib import Path
from typing import NamedTuple, TypeVar

from .procs import Unavailable

T = TypeVar("T")


class Times(NamedTuple):
    """The seconds that a process has spent running, and waiting for a core."""

    running: float
    waiting: float


def idle_case(case: str) -> str:
    """Return the name under which the idle cores during `case` are recorded."""
    return f"{case} idle cores"


def parse_idle_ticks(stat: str, cores: Collection[int]) -> int:
    """Return the sum of these cores' idle and iowait ticks, given the text of /proc/stat."""
    names = {f"cpu{core}" for core in cores}
    rows = (line.split() for line in stat.splitlines())
    return sum(int(row[4]) + int(row[5]) for row in rows if row and row[0] in names)


def with_idle_cores(action: Callable[[], T]) -> tuple[T, float]:
    """Call `action`. Return its result, and the average number of usable cores that were idle during the call."""
    cores = os.sched_getaffinity(0)

    def idle_seconds() -> float:
        return parse_idle_ticks(Path("/proc/stat").read_text(), cores) / os.sysconf("SC_CLK_TCK")

    started_at, before = time.monotonic(), idle_seconds()
    result = action()
    idle = (idle_seconds() - before) / (time.monotonic() - started_at)
    return result, min(idle, len(cores))  # ticks are coarse, so the estimate can be too high


def process_times(pid: int) -> Times:
    """Return a process's times, summed over its threads. Raises Unavailable if it has exited."""
    try:
        rows = [(task / "schedstat").read_text().split() for task in Path(f"/proc/{pid}/task").iterdir()]
    except OSError as error:
        raise Unavailable(f"the processor time of a process cannot be read: {error.strerror}") from error
    return Times(*(sum(int(row[column]) for row in rows) / 1e9 for column in (0, 1)))
