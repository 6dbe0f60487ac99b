"""All processes of one program, and how they are ended.

They are found by their network namespace, so a daemon that has left its session and its parent is found too.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterable
from contextlib import suppress

from appswitch.linux import program_cgroup, program_processes
from appswitch.linux.program_processes import Process
from appswitch.switch.supervisor.stop_order import next_targets

#: Seconds from SIGTERM to SIGKILL by default, and from SIGKILL to giving up.
STOP_TIMEOUT, _KILL_TIMEOUT = 10.0, 5.0
#: Seconds between two steps of a stop.
STEP_INTERVAL = 0.02


class ProcessTree:
    """`first`: the pid that `run` had. `is_child`: it is our child and leads a session, and is not reaped yet."""

    def __init__(self, first: int, *, is_child: bool) -> None:
        self.first, self._is_child = first, is_child
        #: The kernel reuses the number of a namespace at once, so it is kept open.
        self.namespace, self._namespace_fd = 0, -1
        self._known: set[str] = set()
        self._original: set[str] | None = None
        self._signalled: set[str] = set()
        self._began, self._timeout = 0.0, STOP_TIMEOUT
        self.was_killed = False
        self.survivors: list[int] = []

    def pin(self, namespace: int, pids: Iterable[int]) -> bool:
        """Hold the namespace open, by way of one of these processes. Returns whether one is in it."""
        for pid in pids:
            with suppress(OSError):
                # Under the kernel generator the program's mount namespace holds it.
                by_group = program_cgroup.of_group(pid) == namespace
                fd = os.open(f"/proc/{pid}/ns/{'mnt' if by_group else 'net'}", os.O_RDONLY)
                if (program_cgroup.namespace_of(pid) if by_group else os.fstat(fd).st_ino) == namespace:
                    self.close()
                    self.namespace, self._namespace_fd = namespace, fd
                    return True
                os.close(fd)
        return False

    def close(self) -> None:
        if self._namespace_fd >= 0:
            os.close(self._namespace_fd)
        self.namespace, self._namespace_fd = 0, -1

    def members(self, processes: list[Process]) -> list[Process]:
        """`processes`: from `program_processes.scan`."""
        if self._is_child:
            self._known |= {process.key for process in processes if _session(process.pid) == self.first}
        found = program_processes.select(processes, [self.namespace], self._known)
        if self._is_child and all(process.pid != self.first for process in found):
            found += filter(None, [program_processes.find(self.first)])  # it has no namespace of its own yet
        self._known = {process.key for process in found}
        return found

    def stop_step(self, processes: list[Process], now: float, timeout: float, number: int) -> bool:
        """Signal the processes whose turn it is. Returns True when none is left, or SIGKILL has had no effect."""
        tree = self.members(processes)
        if self._original is None:
            self._original, self._began, self._timeout = {process.key for process in tree}, now, timeout
        elapsed = now - self._began
        self._timeout = min(self._timeout, max(timeout, elapsed))
        if tree and elapsed >= self._timeout:
            self.was_killed = True
            for process in tree:
                program_processes.terminate(process, os.geteuid(), signal.SIGKILL)
            if elapsed >= self._timeout + _KILL_TIMEOUT:
                self.survivors = [process.pid for process in tree]
                return True
            return False
        # A shell dies of SIGTERM, which gives its child a turn. It may outlive any other signal.
        overdue = elapsed >= self._timeout / 2 or number != signal.SIGTERM
        for process in next_targets(tree, self.first, self._original, self._signalled, overdue=overdue):
            self._signalled.add(process.key)
            program_processes.terminate(process, os.geteuid(), number)
        return not tree


def _session(pid: int) -> int:
    try:
        return os.getsid(pid)
    except OSError:
        return 0
