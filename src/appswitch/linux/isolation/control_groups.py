"""Finds this process's cgroup v2 (cgroups(7)), and moves the switch into a control group of its own.

Stopping a service or a login session kills all processes in its group. The switch serves other programs too, so it must
leave the group in which it was started.
"""

import errno
import os
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

_NAME = "appswitch"
#: Seconds to wait for the other processes of a group to exit, so that it can be removed.
_EXIT_TIMEOUT = 2.0
_POLL_INTERVAL = 0.02


class ControlGroup(NamedTuple):
    """A control group. `mount` is the mount point of the visible hierarchy, and `path` is relative to it."""

    mount: str
    path: str

    @property
    def unit(self) -> str | None:
        """The systemd service or scope (such as a session) that contains this group, or None."""
        for name in reversed(self.path.split("/")):
            if name.endswith((".service", ".scope")) and not name.startswith(("user@", "init.scope", _NAME)):
                return name
        return None

    @property
    def is_session(self) -> bool:
        return (self.unit or "").startswith("session-")

    def is_exclusive(self, run_dir: str) -> bool:
        """Return whether only the switch of `run_dir` runs in this group: it is its own, or that of its service."""
        return os.path.basename(self.path) in (directory_name(run_dir), f"{_NAME}.service")

    def ancestors(self) -> list[str]:
        """Return the directories of the groups above the unit, or above this group if it has none, outermost first."""
        names = self.path.strip("/").split("/")
        inner = names.index(self.unit) if self.unit else len(names) - 1
        return [os.path.join(self.mount, *names[:count]) for count in range(inner + 1)]


def own() -> ControlGroup | None:
    """Return this process's control group, or None if no cgroup v2 hierarchy is visible."""
    with suppress(OSError):
        path = path_of("self")
        with open("/proc/self/mountinfo", encoding="utf-8", errors="surrogateescape") as mounts:
            for line in mounts:
                fields = line.split()
                if path and fields[fields.index("-") + 1] == "cgroup2":
                    top, mount = fields[3].rstrip("/"), fields[4]  # the group that is mounted, and where
                    if path.startswith(f"{top}/"):
                        return ControlGroup(mount, path[len(top) :])
    return None


def path_of(pid: int | str) -> str:
    """Return a process's group as /proc/PID/cgroup shows it, or "" if it has none. Raises OSError."""
    with open(f"/proc/{pid}/cgroup", encoding="utf-8", errors="surrogateescape") as groups:
        return next((line[3:].rstrip("\n") for line in groups if line.startswith("0::")), "")


def membership(pid: int) -> bytes:
    """Return a value that changes when a process moves to another control group. Raises OSError."""
    with open(f"/proc/{pid}/cgroup", "rb", buffering=0) as groups:
        return groups.read()


def directories_of(pid: int) -> list[str]:
    """Return the directories of a process's control groups, of both cgroup versions. Raises OSError."""
    with open(f"/proc/{pid}/cgroup") as membership, open("/proc/mounts") as mounts:
        return directories_in(membership.read(), mounts.read())


def directories_in(membership: str, mounts: str) -> list[str]:
    """Return the directories of a process's control groups, given its /proc/PID/cgroup and /proc/mounts."""
    directories = []
    for line in filter(None, membership.split("\n")):  # a group's name may have any other line break
        _, controllers, path = line.split(":", 2)
        for _, directory, kind, options, *_ in map(str.split, mounts.splitlines()):
            has_controllers = set(controllers.split(",")) <= set(options.split(","))
            if (kind == "cgroup" and has_controllers) if controllers else kind == "cgroup2":
                directories.append(directory + path.rstrip("/"))
                break
    return directories


def freezer_files(pid: int) -> list[str]:
    """Return the files that show whether a process is to be frozen, for `is_freezing`. Raises OSError."""
    files = []
    for directory in directories_of(pid):
        files.append(f"{directory}/freezer.state")  # in version 1, this covers the group's ancestors too
        while os.path.exists(file := f"{directory}/cgroup.freeze"):
            files.append(file)
            directory = os.path.dirname(directory)
    return list(filter(os.path.exists, files))


def is_freezing(files: Iterable[str]) -> bool:
    for path in files:
        with suppress(OSError), open(path, "rb", buffering=0) as file:
            if file.read().startswith((b"1", b"FREEZING")):
                return True
    return False


def other_memory_group(tid: int) -> str:
    """Return the directory of the group that a thread's memory is charged to, or "" if it is ours. Raises OSError."""
    if (line := _memory_membership(tid)) == _memory_membership("self"):
        return ""
    with open("/proc/mounts", encoding="utf-8", errors="surrogateescape") as mounts:
        directories = directories_in(line, mounts.read())
    if not directories or ".." in line.split("/"):  # it is outside of our cgroup namespace
        raise OSError(errno.ENODEV, "its control group is not visible")
    return directories[0]


def _memory_membership(tid: int | str) -> str:
    """Return the line of /proc/TID/cgroup for the memory controller of version 1, or else the one for version 2."""
    with open(f"/proc/{tid}/cgroup", encoding="utf-8", errors="surrogateescape", newline="\n") as file:
        lines = {controller: line.rstrip("\n") for line in file for controller in line.split(":")[1].split(",")}
    return lines.get("memory") or lines.get("", "")


def enter_own(group: ControlGroup, run_dir: str) -> None:
    """Move this process out of `group` into a new group for the switch of `run_dir`, if that is permitted."""
    for ancestor in group.ancestors():
        if _enter(f"{ancestor}/{directory_name(run_dir)}"):
            return


def enter_below(group: ControlGroup, run_dir: str) -> None:
    """Move this process into a new group below `group`, unless that is the switch's own or belongs to systemd."""
    if not group.is_exclusive(run_dir) and not group.path.endswith((".service", ".scope")):
        _enter(f"{group.mount}{group.path.rstrip('/')}/{directory_name(run_dir)}")


def _enter(directory: str) -> bool:
    try:
        os.makedirs(directory, exist_ok=True)
        move_into(directory)
    except OSError:
        _remove(directory)
        return False
    return True


def directory_name(run_dir: str) -> str:
    return f"{_NAME}{run_dir.replace('/', '-')}"[-200:]  # a file name has at most 255 bytes


def has_own(group: ControlGroup, run_dir: str) -> bool:
    """Return whether the switch of `run_dir` has a populated group of its own outside `group`."""
    for ancestor in group.ancestors():
        with suppress(OSError), open(f"{ancestor}/{directory_name(run_dir)}/cgroup.procs", "rb") as processes:
            if processes.read(1):
                return True
    return False


def leave_and_remove(run_dir: str) -> None:
    """Leave the group of the switch of `run_dir` if this process is in it, and remove the group once it is empty."""
    if (group := own()) is None:
        return
    if os.path.basename(group.path) != directory_name(run_dir):
        for ancestor in group.ancestors():  # an earlier switch's group, which its ptrace helpers kept alive
            _remove(f"{ancestor}/{directory_name(run_dir)}")
        return
    directory = group.mount + group.path
    try:
        move_into(os.path.dirname(directory))
    except OSError:
        return
    deadline = time.monotonic() + _EXIT_TIMEOUT
    while not _remove(directory) and time.monotonic() < deadline:
        time.sleep(_POLL_INTERVAL)


def move_into(directory: str) -> None:
    with open(f"{directory}/cgroup.procs", "wb", buffering=0) as processes:
        processes.write(b"0")  # 0 means the writing process


def _remove(directory: str) -> bool:
    """Remove a group. Return False if it still contains a process."""
    try:
        os.rmdir(directory)
    except FileNotFoundError:
        pass
    except OSError:
        return False
    return True
