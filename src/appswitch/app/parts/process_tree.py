"""Finds and stops all processes of one part of an application.

Processes are found by their network namespace, which also finds a daemon that has left its session and its parent.
"""

import os
import signal
from collections.abc import Iterable
from contextlib import suppress

from appswitch.linux.isolation import program_cgroup
from appswitch.linux.process import procfs, program_processes
from appswitch.linux.process.program_processes import ProcessInfo
from appswitch.linux.process.signalling import SignalDenied
from appswitch.switch.supervisor.programs.stop_order import next_targets

#: Seconds from SIGTERM to SIGKILL (the default), and from SIGKILL to giving up.
STOP_TIMEOUT, _KILL_TIMEOUT = 10.0, 5.0
#: Seconds between calls of `ProcessTree.stop_step`.
STEP_INTERVAL = 0.02
#: At most this many seconds before SIGKILL, a part's other processes get the signal too. They may be doing its job.
_LAST_CHANCE = 5.0
_SHELLS = {"sh", "ash", "bash", "busybox", "dash", "fish", "ksh", "ksh93", "mksh", "zsh"}


def stop_timeout(given: float | None, own: float | None) -> float:
    """Return the seconds that a part gets to exit: those of --timeout, else its `stop-timeout`, else the default."""
    return next(seconds for seconds in (given, own, STOP_TIMEOUT) if seconds is not None)


class ProcessTree:
    """The processes of one program. `root_pid` is the pid that `appswitch run` had."""

    def __init__(self, root_pid: int, *, is_child: bool) -> None:
        self.root_pid = root_pid
        self._is_child = is_child  # that process is a child of this one, leads a group, and has not been reaped
        #: The kernel reuses the inode number of a freed namespace immediately, so a descriptor keeps it alive.
        self.namespace, self._namespace_fd = 0, -1
        #: These sets hold values of `ProcessInfo.key`, which unlike pids are never reused.
        self._known_keys: set[str] = set()  # the members at the last scan
        self._initial_keys: set[str] | None = None  # the members when the stop began
        self._signalled: set[str] = set()
        self._stop_started_at, self._timeout = 0.0, STOP_TIMEOUT
        self.was_killed = False
        self._is_kill_wanted = False
        self.survivors: list[int] = []
        self.denial = ""  # the message for the last signal that was denied

    @property
    def failure(self) -> str:
        """The message for a stop that has left processes running, or else ""."""
        if not self.survivors:
            return ""
        message = f"cannot end the processes {', '.join(map(str, self.survivors))}"
        return f"{message}: {self.denial}" if self.denial else message

    @property
    def outcome(self) -> str:
        """The message for any stop that is over."""
        if self.survivors:
            return self.failure
        if not self.was_killed:
            return "stopped"
        if self.denial:
            return f"stopped by SIGKILL, after {self.denial}"
        if self._is_kill_wanted:
            return "stopped by SIGKILL"
        advice = "it may need a longer stop-timeout or another stop-signal, which an app.toml can set"
        return f"stopped by SIGKILL, because it did not exit within {round(self._timeout, 1):g}s: {advice}"

    def pin(self, namespace: int, pids: Iterable[int]) -> bool:
        """Open the namespace through one of `pids` and keep it open. Return False if none of them is in it."""
        for pid in pids:
            with suppress(OSError):
                # With --generator kernel, a cgroup identifies the program, and its mount namespace is held.
                by_cgroup = program_cgroup.of_group(pid) == namespace
                fd = os.open(f"/proc/{pid}/ns/{'mnt' if by_cgroup else 'net'}", os.O_RDONLY)
                if (program_cgroup.namespace_of(pid) if by_cgroup else os.fstat(fd).st_ino) == namespace:
                    self.close()
                    self.namespace, self._namespace_fd = namespace, fd
                    return True
                os.close(fd)
        return False

    def close(self) -> None:
        if self._namespace_fd >= 0:
            os.close(self._namespace_fd)
        self.namespace, self._namespace_fd = 0, -1

    def members(self, processes: list[ProcessInfo]) -> list[ProcessInfo]:
        """Return the program's processes among `processes`, a result of `program_processes.scan`."""
        if self._is_child:
            self._known_keys |= {process.key for process in processes if self.root_pid in _leaders(process.pid)}
        members = program_processes.select(processes, [self.namespace], self._known_keys)
        if self._is_child and all(process.pid != self.root_pid for process in members):
            members += filter(None, [program_processes.find(self.root_pid)])  # it has no namespace of its own yet
        self._known_keys = {process.key for process in members}
        return members

    def stop_step(self, processes: list[ProcessInfo], now: float, timeout: float, signum: int) -> bool:
        """Signal the processes that are next in order. Return True when none is left, or SIGKILL has had no effect."""
        tree = self.members(processes)
        if self._initial_keys is None:
            self._initial_keys, self._stop_started_at, self._timeout = {process.key for process in tree}, now, timeout
        elapsed = now - self._stop_started_at
        self._timeout = min(self._timeout, max(timeout, elapsed))  # a later call may shorten it, but not into the past
        if tree and elapsed >= self._timeout:
            self.was_killed = True
            self._is_kill_wanted = timeout == 0
            permitted = [process for process in tree if self._signal(process, signal.SIGKILL)]
            if not permitted or elapsed >= self._timeout + _KILL_TIMEOUT:
                self.survivors = [process.pid for process in tree]
                return True
            return False
        overdue = elapsed >= max(self._timeout / 2, self._timeout - _LAST_CHANCE)
        own, first = program_processes.without_sandbox_parents(tree, self.root_pid)
        targets = next_targets(own, first, self._initial_keys, self._signalled, overdue=overdue)
        if signum != signal.SIGTERM:
            # A shell exits on SIGTERM, after which its child is signalled. It may survive any other signal. Other
            # parents, such as `uv run`, pass a signal on, and many workers abort their job at the second.
            later = next_targets(own, first, self._initial_keys, self._signalled, overdue=True)
            targets += [process for process in later if process not in targets and _is_shell(process.parent)]
        for process in targets:
            self._signalled.add(process.key)
            self._signal(process, signum)
        return not tree

    def _signal(self, process: ProcessInfo, signum: int) -> bool:
        """Send a signal, and return False if that is denied."""
        try:
            program_processes.terminate(process, os.geteuid(), signum)
        except SignalDenied as denial:
            self.denial = str(denial)
            return False
        return True


def _is_shell(pid: int) -> bool:
    try:
        return os.path.basename(os.readlink(f"/proc/{pid}/exe")).removesuffix(procfs.DELETED) in _SHELLS
    except OSError:
        return False


def _leaders(pid: int) -> tuple[int, ...]:
    """Return the IDs of a process's session and group. A start command with a terminal leads only a group."""
    try:
        return os.getsid(pid), os.getpgid(pid)
    except OSError:
        return ()
