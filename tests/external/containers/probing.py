"""Runs the probe program in containers, on hosts that have Docker."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from external.containers.machine import Machine
from support.hosts import Hosts
from support.modes import Person

PROBE = Path(__file__).parent / "src/probe.py"
PROTOCOLS = ("tcp", "udp")


@pytest.fixture(scope="module")
def hosts(engines: None, appswitch_command: Callable[[Person], Path]) -> Iterator[Hosts]:
    made = Hosts(2, appswitch_command)
    yield made
    made.close()


def ask(docker: Machine, container: str, host: str, port: int) -> list[str]:
    """As whom the server sees the container, or the error: by TCP and by UDP."""
    script = "; ".join(f"probe ask {protocol} {host} {port}" for protocol in PROTOCOLS)
    return [line.split()[0] for line in docker.sh(f"docker exec {container} sh -c '{script}'").splitlines()]
