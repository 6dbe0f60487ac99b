"""Docker on a test's machine."""

import json
from typing import Any

from external.containers import images
from external.containers.images import BOX
from external.containers.machine import Machine

PLAIN = "docker run --pull never -v /usr:/usr:ro"
RUN = f"{PLAIN} --runtime appswitch"
HTTPD = f"{BOX} httpd -f -h /www"

_CONTAINERD = """
version = 2
root = "/run/containerd-data"
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]
"""


def set_up(machine: Machine, more: dict[str, Any] | None = None, *, with_runtime: bool = True) -> None:
    """Install the runtime as a user does, start the engine and load the image. `more`: of daemon.json."""
    settings = {
        "data-root": "/run/docker-data",
        "containerd": "/run/containerd/containerd.sock",
        "cgroup-parent": machine.cgroup,
        "exec-opts": ["native.cgroupdriver=cgroupfs"],
        "dns": ["172.17.0.1"],
        "log-level": "warn",
    }
    (machine.folder / "daemon.json").write_text(json.dumps(settings | (more or {})))
    (machine.folder / "containerd.toml").write_text(_CONTAINERD)
    machine.sh("cp daemon.json /etc/docker; containerd -l warn -c containerd.toml &>containerd.log &")
    machine.sh("sysctl -qw net.ipv4.icmp_ratelimit=0")  # no DNS server is there, so each query is refused at once
    if with_runtime:
        machine.install("docker", "--wait 80")
    machine.until("test -S /run/containerd/containerd.sock")
    start(machine)
    machine.until("docker version")
    machine.sh(f"docker load -i {images.write(machine.folder)}")


def start(machine: Machine) -> None:
    machine.sh("dockerd &>>dockerd.log &")


def stop(machine: Machine) -> None:
    pid = machine.sh("cat /run/docker.pid")
    machine.sh(f"kill {pid}")
    machine.until(f"! kill -0 {pid}")


def address(machine: Machine, container: str) -> str:
    """On Docker's own network."""
    return machine.sh("docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' " + container)
