"""The same Compose files with runc and with AppSwitch as Docker's default runtime: `make check WHAT=compose`."""

import difflib
import os
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import build_runtime
import pytest

from external.compose import setups
from external.compose.setups import IMAGE, RUNTIMES, Setup
from external.containers import dockerd
from external.containers.images import BOX
from external.containers.machine import Machine

HERE = Path(__file__).parent
SETUPS = setups.read()


def prepare(machine: Machine, runtime: str, compose: str) -> None:
    machine.up("--workers 2")
    dockerd.set_up(machine, {"default-runtime": runtime})
    (machine.folder / "docker-compose").symlink_to(os.path.abspath(compose))
    shutil.copy(HERE / "steps.sh", machine.folder)
    shutil.copytree(HERE / "bin", machine.folder / "files/bin")
    machine.sh(
        f"mkdir -p files/var/lib/nginx; docker create --name base {BOX} idle; docker cp files/. base:/; "
        f"docker commit base {IMAGE}; docker rm base"
    )


@pytest.fixture(scope="module")
def machines() -> Iterator[list[Machine]]:
    """One for each of RUNTIMES."""
    compose = shutil.which("docker-compose", path=os.environ.get("COMPOSE_DIR", ""))
    assert compose, "docker-compose is not found in COMPOSE_DIR: run `make check WHAT=compose`"
    assert os.geteuid() == 0, "Docker needs root"
    build_runtime.build()
    with ExitStack() as stack:
        made = [stack.enter_context(Machine()) for _ in RUNTIMES]
        with ThreadPoolExecutor() as pool:
            list(pool.map(prepare, made, RUNTIMES, [compose] * len(made)))
        yield made


def transcript(machine: Machine, setup: Setup) -> list[str]:
    for name, text in setup.files().items():
        (machine.folder / name).write_text(text)
    lines = []
    try:
        for command in setup.commands():
            _, output = machine.attempt(f"set +e; . steps.sh; {command}")
            lines += [f"$ {command}", *map(str.rstrip, output.splitlines())]
    finally:
        machine.sh(f". steps.sh; clean_up; {setup.undo}")
    return lines


@pytest.mark.parametrize("name", SETUPS)
def test_setup(machines: list[Machine], name: str) -> None:
    setup = SETUPS[name]
    expected = [setup.expected(runtime) for runtime in RUNTIMES]
    assert (expected[0] != expected[1]) == bool(setup.differs), "a difference needs a reason, and a reason a difference"
    with ThreadPoolExecutor() as pool:
        seen = list(pool.map(transcript, machines, [setup] * len(machines)))
    report = [
        "\n".join([f"--- with {runtime} ---", *difflib.ndiff(wanted, lines)])
        for runtime, wanted, lines in zip(RUNTIMES, expected, seen, strict=True)
        if lines != wanted
    ]
    if report:
        pytest.fail("\n".join(report), pytrace=False)
