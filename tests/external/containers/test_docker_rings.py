"""The label `appswitch.io-uring` gives a container and its execs restricted rings."""

import json

import pytest

from external.containers.dockerd import RUN
from external.containers.images import BOX
from external.containers.machine import Machine
from system.rings.using import SOURCES

pytestmark = [pytest.mark.slow, pytest.mark.security]

LABEL = "--label appswitch.io-uring=true"
#: Reads a file, opens a socket, and locks more memory than the container may.
ATTEMPTS = "read_file(), result_of(Ring().do, SOCKET, 2, None, 0, 1), result_of(Ring().lock, 32 << 20)"


def with_profile(docker: Machine, denied: str) -> str:
    """Return the option for a seccomp profile that denies one call. Docker's default depends on its version."""
    rules = [{"names": [denied], "action": "SCMP_ACT_ERRNO"}]
    (path := docker.folder / f"{denied}.json").write_text(
        json.dumps({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": rules})
    )
    return f"--security-opt seccomp={path}"


def python(expression: str) -> str:
    return f"/usr/bin/python3 -Bc 'from ring import *; print({expression})'"


def test_the_label_allows_restricted_rings_with_the_containers_limits(docker: Machine) -> None:
    (docker.folder / "ring.py").write_bytes((SOURCES / "ring.py").read_bytes())
    run = f"{RUN} -v {docker.folder}/ring.py:/ring.py:ro --ulimit memlock=4194304 {with_profile(docker, 'acct')}"
    assert docker.sh(f"{run} --rm {BOX} {python('result_of(Ring)')}") == "ENOSYS"
    assert docker.sh(f"{run} --rm {LABEL} -u 64204 {BOX} {python(ATTEMPTS)}") == "hello EACCES ENOMEM"
    docker.sh(f"{run} -d --name rings {LABEL} {BOX} sleep inf")
    assert docker.sh(f"docker exec rings {python(ATTEMPTS)}") == "hello EACCES ENOMEM"
    docker.sh("docker rm -f rings")


def test_the_label_does_not_loosen_a_seccomp_profile(docker: Machine) -> None:
    refusal = docker.refusal(f"{RUN} --rm {LABEL} {with_profile(docker, 'io_uring_setup')} {BOX} true")
    assert "appswitch.io-uring cannot work, because the container's seccomp profile" in refusal
