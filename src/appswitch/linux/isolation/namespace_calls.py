"""Names the system calls for namespaces and mounts that a seccomp profile refuses, as a container's usually does."""

import errno
from collections.abc import Sequence

from appswitch.linux import libc
from appswitch.linux.arch import NUMBERS

#: The calls by what needs them. docs/installing.md lists them for users.
FOR_PROGRAMS = ("unshare", "setns", "mount", "umount2", "open_tree", "move_mount", "mount_setattr")
FOR_HOSTNAME = ("sethostname",)
FOR_SANDBOX = ("fsopen", "fsconfig", "fsmount", "pivot_root")
ALL = (*FOR_PROGRAMS, *FOR_HOSTNAME, *FOR_SANDBOX)

#: Docker's profile fails a call with EPERM, and Podman's with ENOSYS.
_REFUSALS = (errno.EPERM, errno.ENOSYS)


def is_allowed(name: str) -> bool:
    """Return whether a call reaches the kernel, which then rejects its arguments. This needs CAP_SYS_ADMIN."""
    invalid = (-1,) * 5
    try:
        if name in NUMBERS:
            libc.syscall(NUMBERS[name], *invalid)
        else:
            libc.call(name, *invalid)
    except OSError as error:
        return error.errno not in _REFUSALS
    return True


def advice(calls: Sequence[str]) -> str:
    """Return the remedy for refused calls, as one clause."""
    return (
        f"allow {', '.join(calls)} in the container, unit or security profile around appswitch (in Docker, "
        "`--security-opt seccomp=unconfined`)"
    )


def advice_for(error: OSError) -> str:
    """Return the remedy if the error is a limit or the refusal of one of these calls, or else ""."""
    name = libc.failed_call(error)
    if (name, error.errno) == ("unshare", errno.ENOSPC):
        return "a limit on namespaces is reached, so raise it as root (see `sysctl user`), or stop some programs"
    return advice([name]) if name in ALL and error.errno in _REFUSALS else ""
