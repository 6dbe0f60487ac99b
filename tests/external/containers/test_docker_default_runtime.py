"""With `default-runtime: appswitch`, what needs no identity works as with runc."""

import pytest

from external.containers import dockerd
from external.containers.dockerd import PLAIN
from external.containers.images import BOX
from external.containers.machine import Machine

pytestmark = pytest.mark.extended


@pytest.fixture(scope="module")
def docker(machine: Machine) -> Machine:
    dockerd.set_up(machine, {"default-runtime": "appswitch"})
    return machine


@pytest.mark.parametrize("buildkit", [0, 1])
def test_build(docker: Machine, buildkit: int) -> None:
    docker.sh(f"mkdir -p context; printf '%s\\n' 'FROM {BOX}' 'RUN echo {buildkit} >/built' >context/Dockerfile")
    # By the API, because newer clients need a plugin for BuildKit.
    build = (
        f"curl -sS --unix-socket /run/docker.sock --data-binary @- 'http://docker/build?t=built&version={buildkit + 1}'"
    )
    said = docker.sh(f"tar -C context -c . | {build} -H content-type:application/x-tar")
    assert "errorDetail" not in said
    assert docker.sh(f"{PLAIN} --rm built cat /built") == str(buildkit)


def test_a_container_on_the_hosts_network_is_as_with_runc(docker: Machine) -> None:
    look = "sh -c 'probe rights 0; readlink /proc/self/ns/net; cat /etc/resolv.conf; ls /proc/self/fd'"
    plain = docker.sh(f"{PLAIN} --runtime runc --rm --network host {BOX} {look}")
    assert docker.sh(f"{PLAIN} --rm --network host {BOX} {look}") == plain
    docker.sh(f"{PLAIN} -d --name host --network host {BOX}")
    assert docker.sh(f"docker exec host {look}") == plain
    assert docker.ask("ps") == []
