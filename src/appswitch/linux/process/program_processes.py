"""Finds and signals the processes of a program: those in its network namespace, and their descendants."""

import errno
import os
import signal
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from appswitch.linux import libc
from appswitch.linux.isolation.program_cgroup import namespace_of
from appswitch.linux.process import procfs, sandbox_parents, signalling
from appswitch.linux.process.procfs import STAT_CPU_TIMES, STAT_FLAGS, STAT_PARENT, STAT_SIGIGNORE, STAT_START_TIME


class ProcessInfo(NamedTuple):
    """A snapshot of one process. `started` is in clock ticks since boot.

    `thread` is a live thread, since the main one may have exited. `forked` means that it has not called execve(2) yet.
    """

    pid: int
    started: int
    parent: int
    thread: int
    namespace: int
    forked: bool
    ignores_sigterm: bool

    @property
    def key(self) -> str:
        """An identifier that stays unique even after the pid is reused."""
        return f"{self.pid}@{self.started}"


def scan() -> list[ProcessInfo]:
    """Return all live processes that we may inspect, except those that belong to the host's network namespace."""
    host_namespace = procfs.network_namespace(os.getpid())
    candidates = (find(pid) for pid in procfs.processes() if namespace_of(pid, host_namespace) != host_namespace)
    return [process for process in candidates if process and process.namespace != host_namespace]


def select(processes: list[ProcessInfo], namespaces: Collection[int], known: Collection[str] = ()) -> list[ProcessInfo]:
    """Return the processes that are in one of `namespaces` or have a `known` key, and their descendants."""
    selected, children = [], defaultdict(list)
    for process in processes:
        if process.namespace in namespaces or process.key in known:
            selected.append(process)
        else:
            children[process.parent].append(process)
    for process in selected:  # the list grows during the loop
        selected += children.pop(process.pid, ())
    return selected


def without_sandbox_parents(tree: list[ProcessInfo], first: int) -> tuple[list[ProcessInfo], int]:
    """Return a program's processes and its first one's pid, as they would be without a sandbox's two parents."""
    inits = {each.pid for each in tree if each.forked and procfs.process_name(each.pid) == sandbox_parents.INIT}
    children = [each for each in tree if each.parent in inits]
    if not children:
        return tree, first
    if any(each.pid in inits and each.parent == first for each in tree):  # the outer process exits with the command
        inits.add(first)
        first = min(children, key=lambda each: (each.started, each.pid)).pid
    return [each for each in tree if each.pid not in inits], first


def lineage(pid: int) -> list[int]:
    """Return the pid, and those of the process's ancestors, as far as they can be read."""
    pids: list[int] = []
    with suppress(OSError):
        while pid > 0 and pid not in pids:
            pids.append(pid)
            [pid] = procfs.stat_numbers(pid, STAT_PARENT)
    return pids


def socket_owners(inodes: Iterable[int]) -> dict[int, list[int]]:
    """Return the sorted pids that have each of these sockets open, by inode. Only programs' processes are searched."""
    pids: dict[int, list[int]] = {inode: [] for inode in inodes}
    host_namespace = procfs.network_namespace(os.getpid())
    for pid in sorted(procfs.processes()) if pids else ():
        if namespace_of(pid, host_namespace) not in (0, host_namespace):
            with suppress(OSError):  # it has exited, or cannot be inspected
                for inode in pids.keys() & procfs.sockets(pid).values():
                    pids[inode].append(pid)
    return pids


def sockets_in(namespaces: Collection[int]) -> Iterator[tuple[int, int, int, int]]:
    """Yield the namespace, pid, descriptor number and inode of each socket of the processes in these namespaces."""
    host_namespace = procfs.network_namespace(os.getpid())
    for pid in procfs.processes() if namespaces else ():
        if (namespace := namespace_of(pid, host_namespace)) in namespaces:
            with suppress(OSError):  # it has exited, or cannot be inspected
                yield from ((namespace, pid, number, inode) for number, inode in procfs.sockets(pid).items())


def terminate(process: ProcessInfo, uid: int, signal_number: int = signal.SIGTERM) -> bool:
    """Send a signal, then SIGCONT in case the process is stopped. Return False if the process has exited.

    It is sent only if the user `uid` could send it too, because that user's client reported the program's namespace.
    Raises SignalDenied if that user could not, or if the kernel refuses.
    """
    sent = False
    with suppress(OSError), libc.closing_fd(os.pidfd_open(process.pid)) as pidfd:
        real_and_saved = status_numbers(process.pid, b"Uid:")[::2]
        current = find(process.pid)
        if current and current.key == process.key:
            if uid not in (0, *real_and_saved):
                raise signalling.SignalDenied(process.pid, signal_number, errno.EPERM)
            deliver = partial(signal.pidfd_send_signal, pidfd)
            signalling.send(deliver, process.pid, signal_number)
            sent = True
            with suppress(signalling.SignalDenied):
                signalling.send(deliver, process.pid, signal.SIGCONT)
    return sent


def cpu_ticks(pid: int) -> int:
    """Return the CPU time of a process and its reaped children in clock ticks, or 0 if it has exited."""
    with suppress(OSError):
        return sum(procfs.stat_numbers(pid, *STAT_CPU_TIMES))
    return 0


def status_numbers(pid: int, field: bytes) -> list[int]:
    """Return the numbers in one line of proc_pid_status(5), or [] if the process has exited."""
    with suppress(OSError), open(f"/proc/{pid}/status", "rb") as file:
        return [int(word) for line in file if line.startswith(field) for word in line.split()[1:]]
    return []


def find(pid: int) -> ProcessInfo | None:
    """Return a snapshot of the process, or None if it has exited or cannot be inspected."""
    for thread in procfs.threads(pid):
        if namespace := namespace_of(thread):
            with suppress(OSError):
                fields = STAT_PARENT, STAT_FLAGS, STAT_START_TIME, STAT_SIGIGNORE
                parent, flags, started, ignored = procfs.stat_numbers(pid, *fields)
                ignores = bool(ignored & 1 << signal.SIGTERM - 1)
                return ProcessInfo(pid, started, parent, thread, namespace, bool(flags & procfs.PF_FORKNOEXEC), ignores)
    return None
