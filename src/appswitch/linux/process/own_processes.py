"""Finds this user's background processes by their name, and ends them."""

import os
import select
import signal
from collections.abc import Collection
from contextlib import suppress

from appswitch.linux import libc
from appswitch.linux.isolation.program_cgroup import namespace_of
from appswitch.linux.process import procfs


def find(names: Collection[str]) -> list[int]:
    """Return the pids of this user's processes that have one of these names."""
    return [pid for pid in procfs.processes() if is_named(pid, names)]


def is_named(pid: int, names: Collection[str]) -> bool:
    """Return whether a process of this user, in this network namespace, has one of these names.

    Any process can take any name. A program under AppSwitch cannot enter the host's namespace, so it is never accepted.
    """
    try:
        if procfs.process_name(pid) not in names or os.stat(f"/proc/{pid}").st_uid != os.geteuid():
            return False
    except OSError:
        return False
    own_namespace = procfs.network_namespace(os.getpid())
    return namespace_of(pid, own_namespace) == own_namespace


def terminate(pid: int, names: Collection[str], timeout: float) -> bool:
    """Send SIGTERM to the process if it still has one of these names. Return False if it outlasts `timeout`."""
    with suppress(ProcessLookupError), libc.closing_fd(os.pidfd_open(pid)) as pidfd:
        if is_named(pid, names):
            signal.pidfd_send_signal(pidfd, signal.SIGTERM)
            signal.pidfd_send_signal(pidfd, signal.SIGCONT)
            return bool(select.select([pidfd], [], [], timeout)[0])
    return True
