"""Lists the processes of a network namespace, without examining every process of the machine each time.

The kernel has no such list. It hands out pids in sequence, so after one scan only the new pids are examined.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux.process import pidfd, procfs
from appswitch.util.limits.bounded_dict import BoundedDict

_MAX_NAMESPACES = 1024
#: This many of the latest pids are examined again, because a process has its pid shortly before /proc shows it.
_OVERLAP = 16


class _Listing(NamedTuple):
    """A namespace's `members` when the machine had made `forks` processes and threads, of which `total` ran."""

    members: list[int]
    forks: int
    last_pid: int
    total: int


_listings = BoundedDict[int, _Listing](_MAX_NAMESPACES, evict_all=True)


def of(namespace: int) -> list[int]:
    """Return the processes in the namespace with this inode. Call `forget` when an existing process enters it."""
    forks, last_pid = _progress()
    before = _listings.get(namespace)
    new: Sequence[int]
    # Many forks may have taken the pids round their whole range.
    if before and forks and all(0 <= n <= before.total for n in (forks - before.forks, last_pid - before.last_pid)):
        new = range(max(1, before.last_pid - _OVERLAP), last_pid + 1) if forks != before.forks else ()
        members = [pid for pid in before.members if pid not in new and _is_in(pid, namespace)]
        members += [pid for pid in new if _is_in(pid, namespace) and _is_process(pid)]
        total = before.total
    else:
        new = procfs.processes()
        members, total = [pid for pid in new if _is_in(pid, namespace)], len(new)
    _listings[namespace] = _Listing(members, forks, last_pid, total)
    return members


def forget(namespace: int) -> None:
    """Make the next listing of this namespace examine all processes."""
    _listings.pop(namespace, None)


def _progress() -> tuple[int, int]:
    """Return the number of forks since boot and the latest pid, or zeros if /proc hides or imitates them."""
    with suppress(OSError, ValueError, IndexError):
        if os.stat("/proc/loadavg").st_dev == os.stat("/proc/stat").st_dev == os.stat("/proc/self").st_dev:
            forks = int(procfs.read_text("/proc/stat").partition("\nprocesses ")[2].partition("\n")[0])
            return forks, int(procfs.read_text("/proc/loadavg").split()[4])
    return 0, 0


def _is_in(pid: int, namespace: int) -> bool:
    return procfs.network_namespace(pid) == namespace


def _is_process(pid: int) -> bool:
    with suppress(OSError):
        return pidfd.thread_group(pid) == pid
    return False
