"""Tiers and skips, tried on made-up tests."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from support.tiers import TIERS, has_only_slow_tests

TESTS = Path(__file__).parents[1]


@pytest.mark.parametrize("tier", TIERS)
def test_every_pattern_matches_a_test(tier: str) -> None:
    for pattern in TIERS[tier]:
        path, _, name = pattern.partition("::")
        files = (file for file in TESTS.glob(f"{path}*") if file.suffix == ".py")
        assert any(name.strip("*").partition("*")[0] in file.read_text() for file in files), pattern


def test_a_slow_file_with_a_quick_test_is_still_collected() -> None:
    assert has_only_slow_tests("tests/system/hosts/test_hosts_keys.py")
    assert not has_only_slow_tests("tests/system/hosts/test_hosts_connect.py")
    assert not has_only_slow_tests("tests/system/cli/test_cli_run.py")


def test_where_appswitch_cannot_run_only_pure_tests_do_and_ci_fails(tmp_path: Path) -> None:
    for folder in ("unit/model", "system/trap", "system/hosts"):
        (tmp_path / "tests" / folder).mkdir(parents=True)
        (tmp_path / "tests" / folder / f"test_{Path(folder).name}.py").write_text("def test_it(): pass")
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = slow")

    def run(without: str, *options: str) -> str:
        env = {"PYTHONPATH": str(TESTS), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "APPSWITCH_WITHOUT": without}
        command = [sys.executable, "-m", "pytest", "-p", "support.tiers", "-m", "not slow", *options]
        return subprocess.run(command, cwd=tmp_path, env=os.environ | env, capture_output=True, text=True).stdout

    assert "2 passed in" in run("").splitlines()[-1]
    said = run("seccomp-notify")
    assert "1 passed, 1 skipped" in said
    assert "Skipped 1 in trap: AppSwitch cannot run on this machine" in said
    assert said.splitlines()[-1].startswith("Only the unit tests ran. AppSwitch cannot run on this machine: ")
    assert "1 passed, 1 error" in run("seccomp-notify", "--no-skips")
