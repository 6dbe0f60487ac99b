"""One machine, and one engine, for each file of tests."""

import os
import shutil
from collections.abc import Iterator

import build_runtime
import pytest

from external.containers import dockerd
from external.containers.machine import PATH, Machine
from support import needs

_PROGRAMS = {
    "docker.io": "dockerd",
    "docker-compose": "docker-compose",
    "podman": "podman",
    "crun": "crun",
    "containernetworking-plugins": "/usr/lib/cni/bridge",
}


@pytest.fixture(scope="session")
def runtime() -> None:
    """Builds it: `make test` installs the compiler only after `make venv`."""
    needs.need("gcc")
    build_runtime.build()


@pytest.fixture(scope="session")
def engines(runtime: None) -> None:
    if os.geteuid() != 0:
        pytest.skip("container engines need root")
    for package, program in _PROGRAMS.items():
        if package in needs.left_out():
            pytest.skip(f"{package} could not be installed")
        assert shutil.which(program, path=PATH), f"{package} is not installed: run `make test`"


@pytest.fixture(scope="module")
def machine(engines: None) -> Iterator[Machine]:
    with Machine() as made:
        made.up()
        yield made


@pytest.fixture(scope="module")
def docker(machine: Machine) -> Machine:
    dockerd.set_up(machine)
    return machine
