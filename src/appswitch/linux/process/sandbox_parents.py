"""Names the two processes that stand between a sandbox's caller and its command (`features.sandbox.job`)."""

from appswitch.linux import libc
from appswitch.linux.process import procfs

#: The process that `run` has started as, and its child, the first process of the sandbox's PID namespace.
OUTER, INIT = "appswitch-run", "appswitch-box"
_PR_SET_NAME = 15


def take_name(name: str) -> None:
    libc.call("prctl", _PR_SET_NAME, name.encode() + b"\0", 0, 0, 0)


def command_of(pid: int) -> int:
    """Return the command's pid if this is a sandbox's outer process, or else the same pid."""
    if procfs.process_name(pid) != OUTER:
        return pid
    return next((child for init in procfs.children(pid) for child in procfs.children(init)), pid)
