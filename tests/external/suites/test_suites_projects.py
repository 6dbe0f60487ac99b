"""The machinery of `make check WHAT=suites-projects`, with small commands in place of the projects' tests."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from suites import page
from suites.compare import beside_native
from suites.outcomes import Outcome, read
from suites.projects import commands, report
from suites.projects.causes import CAUSES, known

pytestmark = pytest.mark.tooling

PASSED, FAILED = Outcome("passed"), Outcome("failed")


def outcomes_of(folder: Path, scripts: dict[str, str], limit: float) -> dict[str, Outcome]:
    plan = [commands.Command(name, ["sh", "-c", script], {"WORD": "why"}) for name, script in scripts.items()]
    (folder / "plan").write_text(json.dumps(plan))
    subprocess.run(
        [sys.executable, "-I", commands.__file__, "plan", "results", str(limit), "2"], cwd=folder, check=True
    )
    outcomes, finished = read(folder / "results")
    assert finished
    return outcomes


def test_a_command_passes_fails_or_is_skipped(tmp_path):
    scripts = {"passed": "true", "failed": "echo $WORD >&2; exit 3", "skipped": "echo '1..0 # Skipped: no IPv6'"}
    outcomes = outcomes_of(tmp_path, scripts, 90)
    assert [outcome.what for outcome in outcomes.values()] == list(scripts)
    assert outcomes["failed"].told == "why\n"


def test_a_command_that_hangs_is_killed(tmp_path):
    assert outcomes_of(tmp_path, {"test": "sleep 1000"}, 0.05)["test"].what == "hung"


def judged(lane, test, *reruns):
    remaining = list(reruns)
    natively = {test: PASSED, "other": PASSED}
    switched = {test: FAILED, "other": PASSED}
    found = beside_native(
        lane, "s", natively, switched, known(lane), lambda _: natively, lambda _: {test: remaining.pop(0)}
    )
    assert not remaining
    return found


def test_only_a_difference_that_recurs_and_is_not_listed_for_its_lane_fails_the_command():
    assert page.summarize([judged("ptrace", "emfile"), judged("kernel", "noise", PASSED, PASSED, PASSED)]) == 0
    assert page.summarize([judged("kernel", "emfile", FAILED)]) == 1
    assert page.summarize([judged("kernel", "rare", PASSED, PASSED, FAILED)]) == 1


def test_the_section_has_the_figures_and_the_causes():
    runs = [judged("ptrace", "emfile"), judged("kernel", "noise", PASSED, PASSED, PASSED)]
    text = report.markdown(runs, {"s": "Suite 1.0"}, "Run on commit abc.")
    assert "Run on commit abc." in text
    assert "| natively | ptrace | kernel |" in text
    assert "| Suite 1.0 | 2 | 1 | 2 |" in text
    assert [cause.lanes for cause in CAUSES if cause.text in text] == [("ptrace",)]
    assert "`noise` (kernel): failed, then passed" in text


def test_a_section_is_replaced_in_its_place(tmp_path, monkeypatch):
    monkeypatch.setattr(page, "PATH", tmp_path / "page.md")
    page.PATH.write_text("# Title\n\n## A\n\nold\n\n### Part\n\n## B\n\nkept\n")
    page.write(page.PATH, "## A", "new\n")
    assert page.PATH.read_text() == "# Title\n\n## A\n\nnew\n\n## B\n\nkept\n"
