"""The benchmark of the fast paths."""

import os
import sys
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parents[3]))

from bench.fast_paths import cases
from bench.fast_paths.__main__ import PAGE
from bench.harness.lab import FULL, Lab, Settings
from bench.harness.paths import PAGES_DIR
from bench.harness.procs import Procs
from bench.harness.record import Run
from bench.report import fast_paths as report

from appswitch.linux import features


def test_each_fast_path_has_a_workload_and_a_published_row():
    assert list(cases.CASES) == list(report.ROWS)
    assert {row.path for row in report.ROWS.values()} == set(features.FAST_PATHS) - {features.LAUNCHER}
    page = (PAGES_DIR / PAGE.file).read_text()
    assert [row for row in report.ROWS.values() if f"| `{row.path}`: {row.workload} " not in page] == []
    assert "| … without the [compiled launcher]" in page


@pytest.mark.tooling
def test_a_row_divides_the_rates_of_each_round():
    run = Run("2000-01-02", {"AppSwitch": "9.8.7"}, FULL)
    for variant, rates, time in ((report.WITH, [1000, 2000, 4000], 20), (report.WITHOUT, [500, 1500, 1000], 70)):
        run.results.put(report.RATE, "core", variant, rates)
        run.results.put(report.TIME, "core", variant, [time])
    [line] = [line for line in PAGE.write(run)[PAGE.file].splitlines() if line.startswith("| `")]
    assert [cell.strip() for cell in line.split("|")[2:-1]] == ["2,000", "0.50 (0.25 to 0.75)", "20.0", "70.0"]


@pytest.mark.tooling
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_only_the_second_variant_lacks_the_fast_path(tmp_path, monkeypatch):
    turned_off = []

    def case(_lab, without):
        turned_off.append(without)
        return cases.Sample(1, 1)

    monkeypatch.setitem(cases.CASES, "udp-batches", case)
    with Procs() as procs:
        lab = Lab(procs, tmp_path, Settings(rounds=1, transfer_s=0.2))
        PAGE.measure(lab, ["udp-batches", "udp-offload"])
    assert turned_off == ["udp-core", "udp-core,udp-batches"]
    assert not list(lab.results.gaps())
    assert lab.results.median(report.TIME, "udp-offload", report.WITHOUT)
