"""`make bench WHAT=all` runs every step on one commit, and reports the steps that failed."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parents[3]))

from bench.all import BENCHMARKS, CHECKS, run_all
from bench.harness import machine
from release.checks import makefiles

pytestmark = pytest.mark.tooling


def test_a_failed_or_hanging_step_does_not_stop_the_others(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    steps = {"fails": ["sh", "-c", "echo why >&2; exit 3"], "hangs": ["sleep", "inf"], "works": ["true"]}
    assert run_all(steps, tmp_path, time_limit=2) == 1
    output = capsys.readouterr().out
    summary = re.findall(r"(?m)^(\w+) +[\d.]+ min  ([^:\n]+)", output)[-3:]
    assert summary == [("fails", "FAILED (exit code 3)"), ("hangs", "FAILED (time limit)"), ("works", "ok")]
    assert output.endswith("steps:\nsh -c 'echo why >&2; exit 3'\nsleep inf\n")
    assert (tmp_path / "fails.log").read_text() == "why\n"
    assert run_all({"works": ["true"]}, tmp_path) == 0


def test_every_job_that_writes_measurements_is_a_step() -> None:
    benchmarks = re.findall(r"(?m)^## .*(?<!only prints)\nbench\.([a-z-]+):", makefiles())
    assert sorted(benchmarks) == sorted(["all", *BENCHMARKS])
    assert sorted(re.findall(r"(?m)^## .*; writes .*\ncheck\.([a-z-]+):", makefiles())) == sorted(CHECKS)


def test_rewritten_pages_do_not_make_the_commit_dirty(tmp_path: Path) -> None:
    assert machine.commit(tmp_path) == ""
    (tmp_path / "docs").mkdir()
    files = tmp_path / "docs" / "page.md", tmp_path / "code.py"
    for file in files:
        file.write_text("old")
    for words in ("init -q", "add .", "-c user.name=a -c user.email=a@example.com commit -qm first"):
        subprocess.run(["git", "-C", tmp_path, *words.split()], check=True)
    clean = machine.commit(tmp_path)
    assert re.fullmatch("[0-9a-f]+", clean)
    for file, expected in zip(files, (clean, f"{clean}-dirty"), strict=True):
        file.write_text("new")
        assert machine.commit(tmp_path) == expected
