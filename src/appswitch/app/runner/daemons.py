"""Finds the processes that a part leaves behind when its command ends, as `redis-server --daemonize yes` does."""

from collections.abc import Iterable

from appswitch.launch import check_runner
from appswitch.linux.process import procfs
from appswitch.linux.process.program_processes import ProcessInfo

#: Seconds for which such processes may exit by themselves, as a build tool's helpers do, and between looks at them.
GRACE_PERIOD, CHECK_INTERVAL = 1.0, 0.05
_OWN_PREFIX = "appswitch-"


def names(processes: Iterable[ProcessInfo]) -> list[str]:
    """Return the names of these processes, except AppSwitch's own and those of a health check."""
    found = {procfs.process_name(each.pid) for each in processes if not check_runner.is_descendant(each.pid)}
    return sorted(name for name in found if name and not name.startswith(_OWN_PREFIX))
