"""crun on a test's machine."""

from external.containers.machine import Machine


def install(machine: Machine, engine: str) -> None:
    """Have the runtime call crun. That refuses a mix of cgroup versions, so the machine stops seeing the second."""
    machine.sh("! mountpoint -q /sys/fs/cgroup/unified || umount /sys/fs/cgroup/unified")
    machine.install(engine, "--runc crun")
