"""The parts of .ci/run, and what it and `make check-release` do in a clone that lacks the released commit."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from release.checks import CHECKOUT

from support import needs

pytestmark = pytest.mark.tooling

OTHER_TEST = "def test_other(): pass\n"
UPGRADE_TEST = "from support import needs\ndef test_upgrade(tmp_path): needs.released(tmp_path / 'old')\n"


@pytest.fixture
def environment(tmp_path):
    """Return an environment in which git finds an empty history."""
    subprocess.run([needs.need("git"), "init", "--quiet", tmp_path], check=True)
    return {
        "GIT_DIR": str(tmp_path / ".git"),
        "PATH": needs.PATH,
        "INTERPRETER": sys.executable,
        "PYTHONPATH": str(CHECKOUT / "tests"),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }


def test_ci_ends_with_the_tests_that_did_not_run(tmp_path, environment):
    shutil.copytree(CHECKOUT / ".ci", tmp_path / ".ci")
    shutil.copy(Path(__file__).with_name("src") / "sample_ci.mk", tmp_path / "Makefile")
    (tmp_path / "tests/unit").mkdir(parents=True)

    def run_ci(tests):
        (tmp_path / "tests/unit/test_a.py").write_text(tests)
        return subprocess.check_output(["bash", ".ci/run"], cwd=tmp_path, env=environment, text=True).splitlines()

    lines = run_ci(UPGRADE_TEST + OTHER_TEST)
    assert lines[-3:-1] == ["== NOT RUN", "tests/unit/test_a.py::test_upgrade"]
    assert "lacks the released commit" in lines[-1]
    assert "== NOT RUN" not in run_ci(OTHER_TEST)


def test_ci_runs_only_the_parts_that_are_named(tmp_path, environment):
    shutil.copytree(CHECKOUT / ".ci", tmp_path / ".ci")
    (tmp_path / "Makefile").write_text(".DEFAULT:\n\t@true\n")

    def parts_run(*names, status=0):
        done = subprocess.run(
            ["bash", ".ci/run", *names], cwd=tmp_path, env=environment, capture_output=True, text=True
        )
        assert done.returncode == status
        return set(re.findall(r"== make (\S+) passed", done.stdout))

    assert parts_run("lint", "test-secure") == {"venv", "core", "lint", "test-secure"}
    assert parts_run("test", status=2) == set()
    [hosted] = re.findall(r"parts: \[(.*)]", (CHECKOUT / ".github/workflows/ci.yml").read_text())
    assert parts_run() == {"venv", "core", "packages-for-tests", *hosted.replace(",", " ").split()}


def test_the_release_checks_fail_before_any_starts(environment):
    command = ["make", "--assume-old=bpf", "check-release", "CHECKS=unknown", f"VENV_PYTHON={sys.executable}"]
    done = subprocess.run(command, cwd=CHECKOUT, env=environment, capture_output=True, text=True)
    assert done.returncode != 0
    assert "lacks the released commit" in done.stderr
    assert "there is no check" not in done.stderr
