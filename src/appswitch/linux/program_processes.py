"""The processes of a program, known by their network namespace."""

from __future__ import annotations

import os
import signal
from contextlib import suppress

from appswitch.linux import procfs


def terminate(namespace: int, first: int, uid: int) -> bool:
    """SIGTERM to the first process or, when that has gone, to those without a parent in the namespace.

    Only to what this user could signal itself: its client told us the namespace. Whether any process got it.
    """
    if namespace == procfs.network_namespace(os.getpid()):
        return False
    if _terminate(first, namespace, uid):
        return True
    inside = {pid for pid in procfs.processes() if procfs.network_namespace(pid) == namespace}
    eldest = [pid for pid in inside if inside.isdisjoint(_numbers(pid, b"PPid:"))]
    return sum(_terminate(pid, namespace, uid) for pid in eldest) > 0


def _terminate(pid: int, namespace: int, uid: int) -> bool:
    with suppress(OSError):
        pidfd = os.pidfd_open(pid)
        try:
            real_and_saved = _numbers(pid, b"Uid:")[::2]
            if procfs.network_namespace(pid) == namespace and uid in (0, *real_and_saved):
                signal.pidfd_send_signal(pidfd, signal.SIGTERM)
                return True
        finally:
            os.close(pidfd)
    return False


def _numbers(pid: int, field: bytes) -> list[int]:
    """Of a line of proc_pid_status(5); none when the process has gone."""
    with suppress(OSError), open(f"/proc/{pid}/status", "rb") as file:
        return [int(word) for line in file if line.startswith(field) for word in line.split()[1:]]
    return []
