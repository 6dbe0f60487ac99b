"""Podman, as the manual shows it."""

import pytest

from containers import images
from containers.dockerd import HTTPD
from containers.images import BOX
from containers.machine import Machine

GROUP = "--annotation appswitch.tag.group"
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


@pytest.fixture(scope="module")
def run(machine: Machine) -> str:
    """The command that runs a container; `web` runs already."""
    (machine.folder / "containers.conf").write_text(_SETTINGS)
    (machine.folder / "storage.conf").write_text(_STORAGE)
    machine.sh("cp containers.conf storage.conf /etc/containers")
    machine.install("podman")
    machine.sh(f"podman load -i {images.write(machine.folder)}")
    command = f"podman run --pull never --cgroup-parent {machine.cgroup} -v /usr:/usr:ro --runtime appswitch"
    machine.sh(f"{command} -d --name web -p 8080:80 {GROUP}=1 --annotation appswitch.ports=80 {HTTPD}")
    machine.wait_service("web")
    return command


def test_by_name_by_group_and_by_published_port(machine: Machine, run: str) -> None:
    assert machine.sh(f"{run} --rm {GROUP}=1 {BOX} wget -qO- http://web/") == "hello"
    assert "Permission denied" in machine.sh(f"{run} --rm {GROUP}=2 {BOX} wget -qO- http://web/", 1)
    assert machine.sh("curl -sS http://127.0.0.1:8080/") == "hello"


def test_an_exec_has_nothing_of_what_was_lent(machine: Machine, run: str) -> None:
    machine.sh(f"{run} --runtime runc -d --name plain {BOX}")
    assert machine.sh("podman exec web probe rights 0") == machine.sh("podman exec plain probe rights 0")


def test_privileged(machine: Machine, run: str) -> None:
    """Here, because Docker 20.10 runs no such container on a machine whose root lacks a capability."""
    plain = machine.sh(f"{run} --runtime runc --rm --privileged {BOX} probe rights 0")
    ours = machine.sh(f"{run} --rm --privileged {BOX} probe rights 0")
    assert ours == plain
    assert machine.sh(f"{run} --rm --privileged {GROUP}=1 {BOX} wget -qO- http://web/") == "hello"


def test_preserved_descriptors_keep_their_numbers(machine: Machine, run: str) -> None:
    assert machine.sh(f"{run} --rm --network none --preserve-fds 1 {BOX} sh -c 'cat <&3' 3<<<passed") == "passed"


def test_an_images_annotations_give_no_identity_and_no_way_past_the_switch(machine: Machine, run: str) -> None:
    claims = {"appswitch.tag.group": "1", "io.kubernetes.cri.container-type": "sandbox", "bundle": "/tmp"}
    path = images.write(machine.folder, "localhost/claims:1", claims, WorkingDir="/www")
    machine.sh(f"podman pull oci-archive:{path}")
    get = "localhost/claims:1 wget -qO- http://web/"
    assert "an image may not choose its identity" in machine.refusal(f"{run} --rm {get}")
    assert "Permission denied" in machine.sh(f"{run} --rm {GROUP}= {get}", 1)


def test_a_pod_is_refused(machine: Machine, run: str) -> None:
    infra = f"--infra-image {BOX} --infra-command 'sleep inf' --cgroup-parent {machine.cgroup}"
    machine.sh(f"podman pod create {infra} pod; podman pod start pod")
    assert "(or --pod) out" in machine.refusal(f"{run} --rm --pod pod {BOX} true")


@pytest.mark.parametrize("network", ["host", "ns:/run/host", "container:web"])
def test_others_networks_are_refused(machine: Machine, run: str, network: str) -> None:
    machine.sh("ln -sf /proc/1/ns/net /run/host")
    assert "leave --network" in machine.refusal(f"{run} --rm --network {network} {BOX} true")
