"""A machine for an agent that manages control groups: it sees only its own, and cannot change the host's sysctls."""

import os
import shlex
import uuid
from contextlib import suppress
from pathlib import Path

from external.containers.machine import Machine
from support.program import wait_until

_TOP = Path("/sys/fs/cgroup")


def _own_groups() -> dict[Path, Path]:
    """Map the mount point of each hierarchy to this process's group there."""
    found = {}
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, kind, path = line.split(":", 2)
        mount = _TOP if (_TOP / "cgroup.controllers").exists() else _TOP / (kind.removeprefix("name=") or "unified")
        if mount.exists():
            found[mount] = mount / path.lstrip("/")
    return found


class ConfinedMachine(Machine):
    def __init__(self) -> None:
        name = f"as-confined-{uuid.uuid4().hex[:8]}"
        self._groups = {mount: group / name for mount, group in _own_groups().items()}
        for group in self._groups.values():
            group.mkdir()
            for file in filter(Path.exists, (group / "cpuset.cpus", group / "cpuset.mems")):
                file.write_text((group.parent / file.name).read_text())
        join = "".join(f"echo $$ >{group}/cgroup.procs; " for group in self._groups.values())
        super().__init__(["sh", "-ec", join + 'exec "$@"', "sh", "unshare", "--net", "--cgroup", "--uts", "--ipc"])
        lines = [f"mkdir -p /run{mount}; mount --bind {group} /run{mount}" for mount, group in self._groups.items()]
        lines += ["umount -R /sys", "mount -t sysfs -o ro none /sys", f"mount -t tmpfs none {_TOP}"]
        lines += [f"mkdir -p {mount}; mount --move /run{mount} {mount}" for mount in self._groups]
        lines += [f"mount --bind {path} {path}" for path in ("/proc/sys", "/proc/sys/net")]
        code, said = super().attempt("; ".join([*lines, "mount -o remount,bind,ro /proc/sys"]))
        if code:
            self.close()
            raise AssertionError(f"the machine cannot be confined: {said}")

    def attempt(self, script: str) -> tuple[int, str]:
        join = "".join(f"echo $$ >{mount}/cgroup.procs; " for mount in self._groups)
        enter = "export -f appswitch; exec nsenter --target 1 --cgroup --uts --ipc"
        return super().attempt(f"{join}{enter} bash -ec {shlex.quote(script)}")

    def close(self) -> None:
        try:
            super().close()
        finally:
            wait_until(self._remove_groups, lambda: f"the control groups {self._groups} to be empty")

    def _remove_groups(self) -> bool:
        for group in self._groups.values():
            for path, _, _ in os.walk(group, topdown=False):
                with suppress(OSError):
                    os.rmdir(path)
        return not any(group.exists() for group in self._groups.values())
