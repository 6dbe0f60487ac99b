"""Control groups of version 2 (cgroups(7)): in whose a switch would be, and one of its own.

What ends a service or a session ends all processes of its group; a switch is there for others, too.
"""

from __future__ import annotations

import os
import time
from typing import NamedTuple

_NAME = "appswitch"
#: Seconds that the other processes of a group may take to end before it is removed.
_PATIENCE = 2.0
_POLL = 0.02


class Group(NamedTuple):
    """`path`: from the top of what can be seen; `mount`: the directory of that top."""

    mount: str
    path: str

    @property
    def unit(self) -> str | None:
        """The service, session or other unit of systemd's that this group is, or is in."""
        for name in reversed(self.path.split("/")):
            if name.endswith((".service", ".scope")) and not name.startswith(("user@", "init.scope", _NAME)):
                return name
        return None

    @property
    def is_session(self) -> bool:
        """Is it that of a log-in?"""
        return (self.unit or "").startswith("session-")

    def outside(self) -> list[str]:
        """Directories of the groups around the unit, or around the group if it is none, the outermost first."""
        names = self.path.strip("/").split("/")
        inner = names.index(self.unit) if self.unit else len(names) - 1
        return [os.path.join(self.mount, *names[:count]) for count in range(inner + 1)]


def own() -> Group | None:
    """That of this process; None where there are none to be seen."""
    try:
        with open("/proc/self/cgroup", encoding="utf-8", errors="surrogateescape") as groups:
            path = next((line[3:].rstrip("\n") for line in groups if line.startswith("0::")), None)
        with open("/proc/self/mountinfo", encoding="utf-8", errors="surrogateescape") as mounts:
            for line in mounts:
                fields = line.split()
                if path is not None and fields[fields.index("-") + 1] == "cgroup2":
                    top, mount = fields[3].rstrip("/"), fields[4]
                    if path.startswith(f"{top}/"):
                        return Group(mount, path[len(top) :])
    except OSError:
        pass
    return None


def enter_own(group: Group, run_dir: str) -> None:
    """Move this process into a group for the switch of `run_dir`, outside of this one, if that may be done."""
    name = directory_name(run_dir)
    for around in group.outside():
        made = f"{around}/{name}"
        try:
            os.makedirs(made, exist_ok=True)
            move_into(made)
            return
        except OSError:
            _remove(made)


def directory_name(run_dir: str) -> str:
    """Of the group for a switch."""
    return f"{_NAME}{run_dir.replace('/', '-')}"[-200:]


def has_own(group: Group, run_dir: str) -> bool:
    """Has the switch of `run_dir` a group outside of this one, with its processes in it?"""
    for around in group.outside():
        try:
            with open(f"{around}/{directory_name(run_dir)}/cgroup.procs", "rb") as processes:
                if processes.read(1):
                    return True
        except OSError:
            continue
    return False


def dissolve(run_dir: str) -> None:
    """Leave the group of the switch of `run_dir`, if this process is in it, and remove it when all have left."""
    group = own()
    if group is None:
        return
    if os.path.basename(group.path) != directory_name(run_dir):
        for around in group.outside():  # an earlier switch's, in which the tracers of adopted programs have stayed
            _remove(f"{around}/{directory_name(run_dir)}")
        return
    made = group.mount + group.path
    try:
        move_into(os.path.dirname(made))
    except OSError:
        return
    until = time.monotonic() + _PATIENCE
    while not _remove(made) and time.monotonic() < until:
        time.sleep(_POLL)


def move_into(directory: str) -> None:
    with open(f"{directory}/cgroup.procs", "wb", buffering=0) as processes:
        processes.write(b"0")  # whoever writes


def _remove(directory: str) -> bool:
    """False while a process is in it."""
    try:
        os.rmdir(directory)
    except FileNotFoundError:
        pass
    except OSError:
        return False
    return True
