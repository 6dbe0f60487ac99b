"""One machine, and one engine, for each file of tests."""

import os
from collections.abc import Iterator

import build_runtime
import pytest

from external.containers import desk as desks
from external.containers import dockerd
from external.containers.desk import Desk
from external.containers.machine import Machine
from support import needs
from support.modes import ORDINARY

_PROGRAMS = ("dockerd", "docker-compose", "podman", "crun", "/usr/lib/cni/bridge")


@pytest.fixture(scope="session")
def runtime() -> None:
    """Build the container runtime, unless it is up to date."""
    needs.need("gcc")
    build_runtime.build()


@pytest.fixture(scope="session")
def engines(runtime: None) -> None:
    if os.geteuid() != 0:
        pytest.skip("container engines need root")
    for program in _PROGRAMS:
        needs.need(program)


@pytest.fixture(scope="module")
def machine(engines: None) -> Iterator[Machine]:
    with Machine() as made:
        made.up()
        yield made


@pytest.fixture(scope="module")
def docker(machine: Machine) -> Machine:
    dockerd.set_up(machine)
    return machine


@pytest.fixture(scope="module")
def shared_desk(appswitch_command) -> Iterator[Desk]:
    if os.geteuid() != 0:
        pytest.skip("container engines need root")
    for program in ("dockerd", "docker-compose", "busybox", "git", "curl"):
        needs.need(program)
    with desks.opened(appswitch_command(ORDINARY)) as made:
        yield made


@pytest.fixture
def desk(shared_desk: Desk) -> Iterator[Desk]:
    yield shared_desk
    shared_desk.clear()
