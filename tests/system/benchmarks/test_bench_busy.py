"""The benchmark of busy servers and of traffic to the outside."""

import os
import sys
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parents[3]))

from bench.busy import cases
from bench.busy.__main__ import PAGE
from bench.harness.lab import FULL, Lab, Settings
from bench.harness.procs import Procs
from bench.harness.record import Run
from bench.report import busy as report

from support.needs import need

pytestmark = pytest.mark.slow


def rows(text, title):
    """Return the other cells of each table row that has this title."""
    lines = ([cell.strip() for cell in line.split("|")[1:-1]] for line in text.splitlines())
    return [cells[1:] for cells in lines if cells[:1] == [title]]


def test_the_page_divides_by_the_bridge_and_by_the_rate_without_idle_clients():
    assert list(report.ROWS) == list(cases.CASES)
    without, with_idle = report.ROWS["go"]
    run = Run("2000-01-02", {"AppSwitch": "9.8.7"}, FULL)
    for row, network, rate in (
        (without, report.BRIDGE, 1000),
        (with_idle, report.BRIDGE, 800),
        (without, report.USER, 500),
        (with_idle, report.USER, 200),
    ):
        run.results.put(report.CASE, row, network, [rate])
    text = PAGE.write(run)[PAGE.file]
    assert rows(text, without) == [["0.50"], ["0.80", "0.40"], ["1,000", "500"]]
    assert rows(text, with_idle) == [["0.25"], ["800", "200"]]
    assert not rows(text, "UDP upload"), "a case that was not run has no row"


@pytest.mark.extended
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_datagrams_and_lookups_reach_the_outside(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:/usr/sbin:/sbin")
    for program in ("dnsmasq", "ip"):
        need(program)
    with Procs() as procs:
        lab = Lab(procs, tmp_path, Settings(rounds=1, transfer_s=0.05), networks=[report.ROOT])
        PAGE.measure(lab, ["udp", "lookup"])
    assert not list(lab.results.gaps())
    for row in (*report.ROWS["udp"], *report.ROWS["lookup"]):
        assert lab.results.median(report.CASE, row, report.ROOT)
