"""Counts the CPUs that this process can use, given its affinity and the quotas of its control groups."""

import math
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path


def usable(cgroup_file: str = "/proc/self/cgroup", cgroup_root: str = "/sys/fs/cgroup") -> int:
    """Return the number of usable CPUs. Quotas are rounded up, so 1.5 counts as 2."""
    return min([len(os.sched_getaffinity(0)), *map(math.ceil, _quotas(Path(cgroup_file), Path(cgroup_root)))])


def _quotas(cgroup_file: Path, cgroup_root: Path) -> Iterator[float]:
    """Yield the quotas, in CPUs, of the process's control groups and their ancestors."""
    try:
        lines = cgroup_file.read_text(encoding="utf-8", errors="surrogateescape").splitlines()
    except OSError:
        return
    for _, controllers, path in (line.split(":", 2) for line in lines if line.count(":") >= 2):
        if not controllers:
            root, files = cgroup_root, ["cpu.max"]
        elif "cpu" in controllers.split(","):  # cgroup v1
            root, files = cgroup_root / controllers, ["cpu.cfs_quota_us", "cpu.cfs_period_us"]
        else:
            continue
        group = Path(path.lstrip("/"))
        for directory in (group, *group.parents):
            with suppress(OSError, ValueError):  # no such file, or the quota is "max"
                quota, period = map(int, " ".join((root / directory / name).read_text() for name in files).split())
                if quota > 0:
                    yield quota / period
