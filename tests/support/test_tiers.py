"""Tiers and skips, tried on made-up tests."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.tooling

TESTS = Path(__file__).parents[1]
FILES = {
    "unit/model/test_model.py": "def test_unit(): pass",
    "system/trap/test_trap.py": "def test_quick(): pass\n@pytest.mark.extended\ndef test_variant(): pass",
    "system/zones/test_zones.py": "pytestmark = [pytest.mark.slow, pytest.mark.starts_first]\ndef test_long(): pass",
}


@pytest.fixture
def run(tmp_path):
    """Return a function that runs pytest on FILES, and returns its output."""
    for name, text in FILES.items():
        file = tmp_path / "tests" / name
        file.parent.mkdir(parents=True)
        file.write_text(f"import pytest\n{text}")
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n slow\n extended\n tooling\n starts_first")

    def run(*options: str, without: str = "") -> str:
        env = {"PYTHONPATH": str(TESTS), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "APPSWITCH_WITHOUT": without}
        command = [sys.executable, "-m", "pytest", "-p", "support.tiers", "-rp", *options]
        return subprocess.run(command, cwd=tmp_path, env=os.environ | env, capture_output=True, text=True).stdout

    return run


def passed(output: str) -> list[str]:
    return re.findall(r"(?m)^PASSED .*::test_(\w+)", output)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (["tests/"], {"unit", "quick"}),
        (["tests/system/trap/test_trap.py"], {"quick", "variant"}),
        (["-k", "test_long"], {"long"}),
        (["-m", "slow"], {"long", "variant"}),
    ],
)
def test_only_quick_tests_run_unless_others_are_chosen(run, options, expected):
    assert set(passed(run(*options))) == expected


def test_the_quick_tier_does_not_import_slow_files(run):
    assert "2 passed, 1 deselected in" in run()


def test_long_files_start_first(run):
    assert passed(run("-p", "xdist", "-n", "1", "-m", "not extended")) == ["long", "quick", "unit"]


def test_where_appswitch_cannot_run_only_pure_tests_do_and_ci_fails(run):
    said = run(without="seccomp-notify")
    assert "1 passed, 1 skipped" in said
    assert "Skipped 1 in trap: AppSwitch cannot run on this machine" in said
    assert said.splitlines()[-1].startswith("Only the unit tests ran. AppSwitch cannot run on this machine: ")
    assert "1 passed, 1 deselected, 1 error" in run("--no-skips", without="seccomp-notify")
