"""The control group of a program that stays in the host's network namespace (`run --generator kernel`).

It lies below the group in which the program was started, so the program stays in its systemd unit. Its name holds the
inode of the program's private network namespace, which identifies the processes of every other program, and its
virtual IP.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from appswitch.linux import control_groups, procfs

_PREFIX = "appswitch-net-"
_MEMBER = re.compile(rf"^0::(.*?/{_PREFIX}(\d+)-([^/\n]*))(/|$)".encode(), re.MULTILINE)
_RETRIES = 5


def namespace_of(pid: int, host: int | None = None) -> int:
    """The namespace that identifies a process's program; otherwise as `procfs.network_namespace`.

    `host`: the inode of our own network namespace, if the caller has it at hand.
    """
    found = procfs.network_namespace(pid)
    if found == (host or procfs.network_namespace(os.getpid())) and (match := _match(pid)):
        # A user who may create groups could give one this name.
        with suppress(OSError):
            if (own := control_groups.own()) and os.stat(os.fsencode(own.mount) + match[1]).st_uid == 0:
                return int(match[2])
    return found


def of_group(pid: int) -> int:
    """The namespace that a process's group is named after, whoever made the group; 0 if it is in no such group."""
    match = _match(pid)
    return int(match[2]) if match else 0


def address_of(pid: int) -> str | None:
    """The virtual IP that a process's group is named after."""
    match = _match(pid)
    return match[3].decode(errors="replace") if match else None


def _match(pid: int) -> re.Match[bytes] | None:
    with suppress(OSError), open(f"/proc/{pid}/cgroup", "rb", buffering=0) as file:
        return _MEMBER.search(file.read())
    return None


@contextmanager
def entered(namespace: int, address: str = "") -> Iterator[int]:
    """Move this process into a new group, and yield its descriptor. Afterwards it leaves and removes the group.

    Raises OSError.
    """
    own = control_groups.own()
    if own is None:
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
    """Groups that a crash has left empty are removed first. So another start may remove ours before we are in it."""
    for other in os.listdir(parent):
        if other.startswith(_PREFIX):
            with suppress(OSError):
                os.rmdir(f"{parent}/{other}")
    for retry in range(_RETRIES + 1):
        os.mkdir(f"{parent}/{name}")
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
    return _name(fd).startswith(_PREFIX) and os.path.exists(f"/proc/self/fd/{fd}/cgroup.procs")


def remove(group: int) -> bool:
    """Remove it, with the groups that its program has made. Returns False while a process is still in one."""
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
