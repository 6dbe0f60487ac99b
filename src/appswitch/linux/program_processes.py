"""The processes of a program: those in its network namespace, and their descendants."""

from __future__ import annotations

import os
import signal
from collections import defaultdict
from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux import procfs
from appswitch.linux.program_cgroup import namespace_of

_PF_FORKNOEXEC = 0x40


class Process(NamedTuple):
    """`thread`: a live one, as the main thread may have exited. `forked`: it has not called execve(2) since fork(2)."""

    pid: int
    started: int
    parent: int
    thread: int
    namespace: int
    forked: bool
    ignores_sigterm: bool

    @property
    def key(self) -> str:
        """Identifies it even after its pid has been reused."""
        return f"{self.pid}@{self.started}"


def scan() -> list[Process]:
    """All live processes that we may inspect, except the host's own."""
    own = procfs.network_namespace(os.getpid())
    found = (find(pid) for pid in procfs.processes() if namespace_of(pid, own) != own)
    return [process for process in found if process and process.namespace != own]


def select(processes: list[Process], namespaces: Collection[int], known: Collection[str] = ()) -> list[Process]:
    """The processes that are in one of `namespaces` or have a `known` key, and their descendants."""
    found, children = [], defaultdict(list)
    for process in processes:
        if process.namespace in namespaces or process.key in known:
            found.append(process)
        else:
            children[process.parent].append(process)
    for process in found:  # grows while we walk it
        found += children.pop(process.pid, ())
    return found


def terminate(process: Process, uid: int, number: int = signal.SIGTERM) -> bool:
    """Send a signal, and SIGCONT in case it is suspended. Returns whether it got the signal.

    Only if user `uid` could send it too, because that user's client told us which namespace is the program's.
    """
    sent = False
    with suppress(OSError):
        pidfd = os.pidfd_open(process.pid)
        try:
            real_and_saved = status_numbers(process.pid, b"Uid:")[::2]
            current = find(process.pid)
            if current and current.key == process.key and uid in (0, *real_and_saved):
                signal.pidfd_send_signal(pidfd, number)
                sent = True
                signal.pidfd_send_signal(pidfd, signal.SIGCONT)
        finally:
            os.close(pidfd)
    return sent


def cpu_ticks(pid: int) -> int:
    """The processor time of a process and the children that it has waited for; 0 if it has exited."""
    with suppress(OSError), open(f"/proc/{pid}/stat", "rb") as file:
        return sum(map(int, file.read().rpartition(b")")[2].split()[11:15]))
    return 0


def status_numbers(pid: int, field: bytes) -> list[int]:
    """The numbers in a line of proc_pid_status(5); none if the process has exited."""
    with suppress(OSError), open(f"/proc/{pid}/status", "rb") as file:
        return [int(word) for line in file if line.startswith(field) for word in line.split()[1:]]
    return []


def find(pid: int) -> Process | None:
    """None if it has exited, or we may not inspect it."""
    for thread in procfs.threads(pid):
        if namespace := namespace_of(thread):
            with suppress(OSError), open(f"/proc/{pid}/stat", "rb") as file:
                fields = file.read().rpartition(b")")[2].split()
                parent, flags, started, ignored = (int(fields[number - 3]) for number in (4, 9, 22, 33))
                ignores = bool(ignored & 1 << signal.SIGTERM - 1)
                return Process(pid, started, parent, thread, namespace, bool(flags & _PF_FORKNOEXEC), ignores)
    return None
