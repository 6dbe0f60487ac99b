"""Manages the control group of a program that stays in the host's network namespace (`run --generator kernel`).

The group is created below the one in which the program started, so the program stays in its systemd unit. Other
programs are identified by the inode of their private network namespace, so the group's name holds that inode, followed
by the program's virtual IP.
"""

import errno
import os
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from appswitch.linux.isolation import control_groups
from appswitch.linux.process import procfs

_PREFIX = "appswitch-net-"
#: The line for such a group in /proc/PID/cgroup.
_MEMBERSHIP_LINE = rf"(?m)^0::(?P<path>.*?/{_PREFIX}(?P<inode>\d+)-(?P<vip>[^/\n]*))(/|$)".encode()
_RETRIES, _RETRY_DELAY = 5, 0.05


def namespace_of(pid: int, host: int | None = None) -> int:
    """Return the inode of the namespace that identifies a process's program, or else `procfs.network_namespace`.

    `host` is the inode of our own network namespace, if the caller already has it.
    """
    inode = procfs.network_namespace(pid)
    if inode == (host or procfs.network_namespace(os.getpid())) and (match := _match_membership(pid)):
        # Trust only groups that root owns, because a user who may create groups could forge the name.
        with suppress(OSError):
            if (own := control_groups.own()) and os.stat(os.fsencode(own.mount) + match["path"]).st_uid == 0:
                return int(match["inode"])
    return inode


def of_group(pid: int) -> int:
    """Return the namespace inode in the name of a process's group, or 0. The group's owner is not checked."""
    match = _match_membership(pid)
    return int(match["inode"]) if match else 0


def address_of(pid: int) -> str | None:
    """Return the virtual IP in the name of a process's group, or None."""
    match = _match_membership(pid)
    return match["vip"].decode(errors="replace") if match else None


def _match_membership(pid: int) -> re.Match[bytes] | None:
    with suppress(OSError), open(f"/proc/{pid}/cgroup", "rb", buffering=0) as file:
        if _PREFIX.encode() in (groups := file.read()):  # `run` need not wait for the pattern to be compiled
            return re.search(_MEMBERSHIP_LINE, groups)
    return None


@contextmanager
def entered(namespace: int, address: str = "") -> Iterator[int]:
    """Move this process into a new group and yield its descriptor, then leave and remove the group. Raises OSError."""
    if (own := control_groups.own()) is None:
        raise OSError(errno.ENOENT, "no cgroup2 file system is mounted")
    parent = own.mount + own.path.rstrip("/")
    group = _enter(parent, f"{_PREFIX}{namespace}-{address}")
    try:
        yield group
    finally:
        with suppress(OSError):
            control_groups.move_into(parent)
            remove(group)
        os.close(group)


def _enter(parent: str, name: str) -> int:
    """Create a group and enter it, after removing the empty groups that crashes have left.

    Another starting program does the same and may remove ours while it is still empty, hence the retries. The name
    may also be taken for a moment: an exiting process releases its namespace, and so the inode, before its group.
    """
    for retry in range(_RETRIES + 1):
        for other in os.listdir(parent):
            if other.startswith(_PREFIX) and (retry == 0 or other == name):
                with suppress(OSError):
                    os.rmdir(f"{parent}/{other}")
        try:
            os.mkdir(f"{parent}/{name}")
        except FileExistsError:
            if retry == _RETRIES:
                raise
            time.sleep(_RETRY_DELAY * 2**retry)
            continue
        try:
            control_groups.move_into(f"{parent}/{name}")
        except OSError as error:
            with suppress(OSError):
                os.rmdir(f"{parent}/{name}")
            if error.errno not in (errno.ENOENT, errno.ENODEV) or retry == _RETRIES:
                raise
        else:
            break
    return os.open(f"{parent}/{name}", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)


def is_group(fd: int) -> bool:
    """Return whether the descriptor refers to a program's control group."""
    return _name(fd).startswith(_PREFIX) and os.path.exists(f"/proc/self/fd/{fd}/cgroup.procs")


def remove(group: int) -> bool:
    """Remove the group and any subgroups that its program has made. Return False while a process is still in one."""
    try:
        if is_group(group):
            for _, names, _, directory in os.fwalk(".", topdown=False, dir_fd=group):
                for name in names:
                    os.rmdir(name, dir_fd=directory)
            os.rmdir(f"../{_name(group)}", dir_fd=group)
    except OSError as error:
        return error.errno != errno.EBUSY
    return True


def _name(fd: int) -> str:
    return os.path.basename(os.readlink(f"/proc/self/fd/{fd}"))
