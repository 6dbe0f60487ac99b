"""Prepares and renews the mounts that `appswitch run` makes for a copy's Docker (`docker_programs.py`).

The kernel removes the mount over the engine's socket when the engine deletes that.
"""

import os
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from pathlib import Path

from appswitch.launch import covers
from appswitch.launch.covers import Covers
from appswitch.linux import libc
from appswitch.linux.process import child, program_processes

#: Seconds for the work in one namespace.
_TIMEOUT = 10.0


def create_locks(locks: Covers) -> None:
    """Create the paths of `docker_programs.lock_covers`. Compose takes an empty file for no lock."""
    for index, pair in enumerate(locks):
        for path in map(Path, pair):
            with suppress(OSError):  # Compose could not create it either
                if index == 0:
                    path.mkdir(0o700, parents=True, exist_ok=True)
                else:
                    path.touch()


def renew(namespaces: Collection[int], wanted: Covers) -> None:
    """Install the covers for the processes of the programs with these network namespaces."""
    pids = {}
    for process in program_processes.select(program_processes.scan(), namespaces):
        with suppress(OSError):  # it has exited
            pids[os.stat(f"/proc/{process.thread}/ns/mnt").st_ino] = process.thread
    pids.pop(os.stat("/proc/self/ns/mnt").st_ino, None)
    for pid in pids.values():
        with suppress(OSError, child.ChildFailed):  # it has exited, or is in a namespace that it has made itself
            child.run("the renewal of the Docker socket", partial(_install, pid, wanted), _TIMEOUT)


def _install(pid: int, wanted: Covers) -> child.ChildResult:
    with libc.closing_fd(os.open(f"/proc/{pid}/ns/mnt", os.O_RDONLY)) as mounts:
        if os.geteuid() != 0:
            with libc.closing_fd(os.open(f"/proc/{pid}/ns/user", os.O_RDONLY)) as user:
                os.setns(user, os.CLONE_NEWUSER)
        os.setns(mounts, os.CLONE_NEWNS)
    covers.install(wanted)
    return child.ChildResult()
