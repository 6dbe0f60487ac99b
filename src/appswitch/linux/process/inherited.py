"""Lists and closes the descriptors that this process has inherited.

Unlike `procfs`, it imports almost nothing, for the start of a sandbox.
"""

import os
import stat
lazy from collections.abc import Iterable

from appswitch.linux import libc
from appswitch.linux.arch import NR


def close_folders() -> None:
    """Close each descriptor of a folder."""
    for fd in map(int, os.listdir("/proc/self/fd")):
        try:
            is_folder = stat.S_ISDIR(os.fstat(fd).st_mode)
        except OSError:
            continue  # this was the listing's own
        if is_folder:
            os.close(fd)


def descriptors() -> list[int]:
    """Return the descriptors that execve(2) would pass on, in order."""
    found = []
    for fd in sorted(map(int, os.listdir("/proc/self/fd"))):
        try:
            if os.get_inheritable(fd):
                found.append(fd)
        except OSError:
            continue  # this was the listing's own
    return found


def close_all_but(keep: Iterable[int]) -> None:
    """Close all other descriptors. This works without /proc, and ignores negative numbers."""
    first = 0
    for fd in sorted(fd for fd in keep if fd >= 0):
        if first < fd:
            libc.syscall(NR.close_range, first, fd - 1, 0)
        first = fd + 1
    libc.syscall(NR.close_range, first, 0xFFFFFFFF, 0)  # os.closerange may try each number
