"""How many processors this process can use: by its affinity, and by the quotas of its control groups."""

from __future__ import annotations

import math
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path


def usable(own: str = "/proc/self/cgroup", top: str = "/sys/fs/cgroup") -> int:
    """A quota of 1.5 processors counts as two."""
    return min([len(os.sched_getaffinity(0)), *map(math.ceil, _quotas(Path(own), Path(top)))])


def _quotas(own: Path, top: Path) -> Iterator[float]:
    """In processors, of the process's groups and all groups above them."""
    try:
        lines = own.read_text(encoding="utf-8", errors="surrogateescape").splitlines()
    except OSError:
        return
    for _, controllers, path in (line.split(":", 2) for line in lines if line.count(":") >= 2):
        if not controllers:
            root, files = top, ["cpu.max"]
        elif "cpu" in controllers.split(","):  # version 1
            root, files = top / controllers, ["cpu.cfs_quota_us", "cpu.cfs_period_us"]
        else:
            continue
        group = Path(path.lstrip("/"))
        for directory in (group, *group.parents):
            with suppress(OSError, ValueError):  # no such file, or the quota is "max"
                quota, period = map(int, " ".join((root / directory / name).read_text() for name in files).split())
                if quota > 0:
                    yield quota / period
