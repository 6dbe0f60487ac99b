"""The section on the kernel generator's speed."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[3]))

from bench.lab import FULL
from bench.record import Run
from bench.report import kernel as report

BEFORE, AFTER = "# Title\n\n## Paths\nText.\n", "\n## What a program can notice\nMore.\n"


def test_the_section_is_replaced_and_divides_runs_of_the_same_round() -> None:
    run = Run("2000-01-02", {"AppSwitch": "9.8.7"}, FULL)
    empty = report.with_section(BEFORE + AFTER, run)
    run.results.put(report.ONE_HOST, report.REDIS, report.NATIVE, [100, 200, 400])
    run.results.put(report.ONE_HOST, report.REDIS, report.KERNEL, [90, 100, 320])
    text = report.with_section(empty, run)
    assert text == report.with_section(BEFORE + AFTER, run)
    assert text.startswith(f"{BEFORE}\n## Speed\n")
    assert text.endswith(AFTER)
    assert "0.80 (0.50 to 0.90)" in text
