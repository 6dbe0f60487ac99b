"""The page on the kernel generator's speed."""

import sys
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parents[3]))

from bench.harness.lab import FULL
from bench.harness.record import Run
from bench.report import kernel as report

pytestmark = pytest.mark.tooling


def test_the_page_divides_runs_of_the_same_round() -> None:
    run = Run("2000-01-02", {"AppSwitch": "9.8.7"}, FULL)
    run.results.put(report.ONE_HOST, report.REDIS, report.NATIVE, [100, 200, 400])
    run.results.put(report.ONE_HOST, report.REDIS, report.KERNEL, [90, 100, 320])
    text = report.markdown(run)
    assert text.startswith("## The kernel generator\n")
    assert "0.80 (0.50 to 0.90)" in text
