"""An ordinary user installs the wheel into a project, and runs examples/faults: `make check WHAT=example`."""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from packages import python as python_package

from support.command import python_for_everybody
from support.modes import MYSELF, Person
from support.needs import need
from support.offline import host_network
from support.program import Program, wait_until
from support.switch import PATH, pids_with_environment

pytestmark = pytest.mark.slow

EXAMPLE = Path(__file__).parents[3] / "examples/faults"
#: PostgreSQL needs an account, which the other tests' ordinary user lacks. This one is `nobody`.
USER = Person(65534, 65534) if MYSELF.uid == 0 else MYSELF
TEST_COUNT = (EXAMPLE / "test_clients.py").read_text().count("def test_")


@pytest.fixture(scope="module")
def environment(public: Path) -> Path:
    """A virtual environment with the wheel, the example's requirements and pytest-cov."""
    venv = public / "example-venv"
    subprocess.run([python_for_everybody(), "-m", "venv", "--without-pip", venv], check=True)
    pip = [sys.executable, "-m", "pip", "--python", venv / "bin/python", "install", "--quiet"]
    with host_network(), tempfile.TemporaryDirectory() as work:
        wheel = python_package.build(Path(work), Path(work, "dist"))
        subprocess.run([*pip, wheel, "pytest-cov", "--requirement", EXAMPLE / "requirements.txt"], check=True)
    return venv


@pytest.fixture
def project(public: Path) -> Iterator[Path]:
    need("redis-server")
    need("pg_ctlcluster")
    path = Path(tempfile.mkdtemp(dir=public))
    shutil.copytree(EXAMPLE, path, dirs_exist_ok=True)
    USER.give(path)
    yield path
    wait_until(lambda: not pids_with_environment(f"HOME={path}"), lambda: "all processes of the run to end")


def output_of(environment: Path, project: Path, command: str) -> str:
    variables = {"PATH": f"{environment}/bin:{PATH}", "HOME": os.fspath(project), "PYTEST_ADDOPTS": "--basetemp=tmp"}
    program = Program(["sh", "-c", command], directory=project, label="pytest", person=USER, env=variables, cwd=project)
    assert program.wait(600) == 0, str(program)
    return program.output()


def test_four_workers_use_the_same_names_and_ports(environment: Path, project: Path) -> None:
    assert f" {4 * TEST_COUNT} passed in " in output_of(environment, project, "pytest -n 4 --dist each")


@pytest.mark.parametrize(
    "command", ["pytest --cov=.", "pytest --cov=. -n 2", "coverage run -m pytest && coverage report"]
)
def test_coverage_sees_every_line(environment: Path, project: Path, command: str) -> None:
    [line] = [line for line in output_of(environment, project, command).splitlines() if line.startswith("TOTAL")]
    assert line.endswith("100%")
