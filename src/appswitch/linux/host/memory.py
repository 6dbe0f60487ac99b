"""Measures the available memory, of the machine and within the limits of this process's control groups."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

_CGROUP_ROOT = "/sys/fs/cgroup"


class Headroom(NamedTuple):
    """A memory limit and the part of it that is still available, in bytes."""

    limit: int
    available: int


def groups(cgroup_file: str = "/proc/self/cgroup", cgroup_root: str = _CGROUP_ROOT) -> list[str]:
    """Return the directories of this process's cgroup (v2) and its ancestors that have, or may get, a memory limit."""
    try:
        lines = Path(cgroup_file).read_text(encoding="utf-8", errors="surrogateescape").splitlines()
    except OSError:
        return []
    path = next((line[3:] for line in lines if line.startswith("0::")), "/")
    own = Path(path.lstrip("/"))
    directories = (Path(cgroup_root, group) for group in (own, *own.parents))
    return [str(directory) for directory in directories if (directory / "memory.max").exists()]


def headrooms(directories: list[str], meminfo_file: str = "/proc/meminfo") -> Iterator[Headroom]:
    """Yield the headroom of the machine, then of each limited group. Reclaimable memory counts as available."""
    with suppress(OSError, KeyError):  # without /proc/meminfo, report only the groups
        meminfo = _read_counters(meminfo_file, ":")
        yield Headroom(1024 * meminfo["MemTotal"], 1024 * meminfo["MemAvailable"])
    for directory in directories:
        with suppress(OSError, ValueError):  # the group was removed or moved
            limit = _read(f"{directory}/memory.max")
            if limit == "max":
                continue
            used = int(_read(f"{directory}/memory.current"))
            if used > int(limit) // 2:  # below that, there is room enough without reading memory.stat
                stat = _read_counters(f"{directory}/memory.stat", " ")
                used -= sum(stat.get(name, 0) for name in ("active_file", "inactive_file", "slab_reclaimable"))
            yield Headroom(int(limit), max(0, int(limit) - used))


def _read(path: str) -> str:
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        return os.read(fd, 1 << 14).decode().strip()
    finally:
        os.close(fd)


def _read_counters(path: str, separator: str) -> dict[str, int]:
    """Parse lines of a name, a separator and a number into a dict."""
    split = (line.partition(separator) for line in _read(path).splitlines())
    return {name: int(rest.split()[0]) for name, _, rest in split if rest.strip()}
