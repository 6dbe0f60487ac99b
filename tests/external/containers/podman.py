"""Podman on a test's machine: the system's, or the one in PODMAN_DIR."""

import os

from external.containers import images
from external.containers.machine import Machine

_SETTINGS = """
[containers]
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
log_driver = "k8s-file"
default_sysctls = []
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
runtime = "runc"
"""
_STORAGE = '[storage]\ndriver = "vfs"\ngraphroot = "/run/podman-data"\nrunroot = "/run/podman-run"\n'
_OTHER_PROGRAMS = """
[containers]
cgroups = "no-conmon"
pids_limit = 0
[engine]
helper_binaries_dir = ["{folder}"]
conmon_path = ["{folder}/conmon"]
[engine.runtimes]
crun = ["{folder}/crun"]
runc = ["{folder}/runc"]
"""


def set_up(machine: Machine) -> str:
    """Install the runtime and load the image. Return the command that runs a container."""
    (machine.folder / "containers.conf").write_text(_SETTINGS)
    (machine.folder / "storage.conf").write_text(_STORAGE)
    machine.sh("cp containers.conf storage.conf /etc/containers")
    if folder := os.environ.get("PODMAN_DIR"):
        (machine.folder / "programs.conf").write_text(_OTHER_PROGRAMS.format(folder=folder))
        machine.sh("cp programs.conf /etc/containers/containers.conf.d; rm -f /etc/cni/net.d/*podman*")
        # Podman 6 needs control groups of version 2.
        machine.sh("umount -R /sys/fs/cgroup; mount -t cgroup2 none /sys/fs/cgroup")
    machine.install("podman")
    machine.sh(f"podman load -i {images.write(machine.folder)}")
    return f"podman run --pull never --cgroup-parent {machine.cgroup} -v /usr:/usr:ro --runtime appswitch"
