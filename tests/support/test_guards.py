"""A test of a guard cannot leave CI, tried on made-up tests."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

TESTS = Path(__file__).parents[1]
SECURITY = "@pytest.mark.security"
EXTENDED_PARAMETER = "@pytest.mark.parametrize('n', [0, pytest.param(1, marks=pytest.mark.extended)])"


def collect(root, folder, *lines):
    file = root / "tests" / folder / "test_made_up.py"
    file.parent.mkdir(parents=True)
    file.write_text("\n".join(["import pytest", *lines]))
    (root / "pytest.ini").write_text("[pytest]\nmarkers =\n slow\n extended\n tooling\n security")
    environment = os.environ | {"PYTHONPATH": str(TESTS), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "support.guards", "--collect-only", "-m", "not extended"]
    return subprocess.run(command, cwd=root, env=environment, capture_output=True, text=True)


@pytest.mark.parametrize(
    ("folder", "lines"),
    [
        ("hosts", [SECURITY, "@pytest.mark.extended", "def test_guard(): pass"]),
        ("hosts", [SECURITY, EXTENDED_PARAMETER, "def test_guard(n): pass"]),
        ("hosts", ["pytestmark = pytest.mark.tooling", SECURITY, "def test_guard(): pass"]),
        ("policy", ["pytestmark = pytest.mark.extended", "def test_guard(): pass"]),
    ],
    ids=["function", "parameter", "file", "folder"],
)
def test_collection_fails_if_ci_would_leave_out_a_guard(tmp_path, folder, lines):
    done = collect(tmp_path, folder, *lines)
    assert done.returncode == pytest.ExitCode.INTERRUPTED
    assert "tests a guard, so CI must run it" in done.stdout


def test_other_tests_of_the_file_may_be_extended(tmp_path):
    lines = [SECURITY, "def test_guard(): pass", "@pytest.mark.extended", "def test_feature(): pass"]
    assert collect(tmp_path, "hosts", *lines).returncode == pytest.ExitCode.OK
