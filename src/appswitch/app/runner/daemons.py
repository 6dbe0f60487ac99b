"""Finds the processes that a part leaves behind when its command ends, as `redis-server --daemonize yes` does.

If they serve the part's ports, the part lives on until the last of them has exited.
"""

import os
from collections.abc import Callable, Iterable

from appswitch.launch import check_runner
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.process import procfs
from appswitch.linux.process.program_processes import ProcessInfo

#: Seconds for which such processes may exit by themselves, as a build tool's helpers do, and between looks at them.
GRACE_PERIOD, CHECK_INTERVAL = 1.0, 0.1
_OWN_PREFIX = "appswitch-"


def names(processes: Iterable[ProcessInfo]) -> dict[int, str]:
    """Return the names of these processes by pid, except AppSwitch's own and those of a health check."""
    found = {each.pid: procfs.process_name(each.pid) for each in processes if not check_runner.is_descendant(each.pid)}
    return {pid: name for pid, name in found.items() if name and not name.startswith(_OWN_PREFIX)}


class DaemonWatch:
    """Calls `on_exit` when one process exits. That suffices, because the part lasts at least until then."""

    def __init__(self, loop: EventLoop, pid: int, on_exit: Callable[[], None]) -> None:
        self._loop, self._on_exit = loop, on_exit
        self.is_waiting = False
        try:
            self._pidfd = os.pidfd_open(pid)
        except OSError:  # it has exited already
            return
        self.is_waiting = True
        loop.on_readable(self._pidfd, self._on_pidfd)

    def _on_pidfd(self) -> None:
        self.is_waiting = False
        self._loop.forget(self._pidfd)
        os.close(self._pidfd)
        self._on_exit()
