"""Reads CPU time from /proc: the number of idle cores, the steal time, and the time used by single processes."""

import os
import time
from collections import Counter
from collections.abc import Callable, Collection
from pathlib import Path
from typing import NamedTuple

from .procs import Unavailable

#: The columns of a core's row in /proc/stat, after its name. The remaining two repeat parts of the first two.
_COLUMNS = ("user", "nice", "system", "idle", "iowait", "irq", "softirq", "steal")


class Times(NamedTuple):
    """The seconds that a process has spent running, and waiting for a core."""

    running: float
    waiting: float


def idle_case(case: str) -> str:
    """Return the name under which the idle cores during `case` are recorded."""
    return f"{case} idle cores"


def parse_ticks(stat: str, cores: Collection[int]) -> Counter[str]:
    """Return the sum of these cores' ticks for each of `_COLUMNS`, given the text of /proc/stat."""
    names = {f"cpu{core}" for core in cores}
    ticks: Counter[str] = Counter()
    for row in (line.split() for line in stat.splitlines()):
        if row and row[0] in names:
            ticks.update(dict(zip(_COLUMNS, map(int, row[1:]), strict=False)))
    return ticks


def read_ticks() -> Counter[str]:
    """Return the ticks of the usable cores since the machine started."""
    return parse_ticks(Path("/proc/stat").read_text(), os.sched_getaffinity(0))


def steal_percent(before: Counter[str], after: Counter[str]) -> float:
    """Return the share of the time in which a core was ready to run, but the hypervisor ran something else."""
    elapsed = after - before
    return 100 * elapsed["steal"] / max(1, elapsed.total())


def with_idle_cores[T](action: Callable[[], T]) -> tuple[T, float]:
    """Call `action`. Return its result, and the average number of usable cores that were idle during the call."""
    cores = os.sched_getaffinity(0)

    def idle_seconds() -> float:
        ticks = read_ticks()
        return (ticks["idle"] + ticks["iowait"]) / os.sysconf("SC_CLK_TCK")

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
