"""Processor time as /proc reports it: idle cores, and the time of single processes."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Collection
from pathlib import Path
from typing import NamedTuple, TypeVar

from .procs import Unavailable

T = TypeVar("T")


class Times(NamedTuple):
    """Seconds that a process has run, and has waited for a core."""

    running: float
    waiting: float


def idle_case(case: str) -> str:
    """The case under which the idle cores during another case are recorded."""
    return f"{case} idle cores"


def parse_idle_ticks(stat: str, cores: Collection[int]) -> int:
    """The idle and iowait ticks of these cores, from the text of /proc/stat."""
    names = {f"cpu{core}" for core in cores}
    rows = (line.split() for line in stat.splitlines())
    return sum(int(row[4]) + int(row[5]) for row in rows if row and row[0] in names)


def with_idle_cores(action: Callable[[], T]) -> tuple[T, float]:
    """The result of an action, and how many of the usable cores were idle during it on average."""
    cores = os.sched_getaffinity(0)

    def idle_seconds() -> float:
        return parse_idle_ticks(Path("/proc/stat").read_text(), cores) / os.sysconf("SC_CLK_TCK")

    began, before = time.monotonic(), idle_seconds()
    result = action()
    idle = (idle_seconds() - before) / (time.monotonic() - began)
    return result, min(idle, len(cores))  # ticks are coarse


def process_times(pid: int) -> Times:
    """The sum over all threads of a process. Raises Unavailable when it has ended."""
    try:
        rows = [(task / "schedstat").read_text().split() for task in Path(f"/proc/{pid}/task").iterdir()]
    except OSError as error:
        raise Unavailable(f"the processor time of a process cannot be read: {error.strerror}") from error
    return Times(*(sum(int(row[column]) for row in rows) / 1e9 for column in (0, 1)))
