"""The benchmarks of busy servers, and of UDP and DNS that leave the host."""

import os
import sys
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parents[3]))

from bench.busy import cases, datagrams, runner
from bench.busy.__main__ import PAGE
from bench.harness.lab import FULL, Lab, Settings
from bench.harness.procs import Procs, Unavailable
from bench.harness.record import Run
from bench.harness.stats import Load
from bench.report import busy as report
from bench.report.beside_pasta import ATTEMPTS, BRIDGE, CASE, PASTA, ROOT, USER

from support.needs import need

pytestmark = pytest.mark.tooling


def rows(text, title):
    """Return the other cells of each table row that has this title."""
    lines = ([cell.strip() for cell in line.split("|")[1:-1]] for line in text.splitlines())
    return [cells[1:] for cells in lines if cells[:1] == [title]]


def test_the_page_divides_by_the_bridge():
    assert list(report.ROWS) == list(cases.CASES)
    without, with_idle = report.ROWS["go"]
    run = Run("2000-01-02", {"AppSwitch": "9.8.7"}, FULL)
    for row, network, rate in (
        (without, BRIDGE, 1000),
        (with_idle, BRIDGE, 800),
        (without, USER, 500),
        (with_idle, USER, 200),
    ):
        run.results.put(CASE, row, network, [rate])
    text = PAGE.write(run)[PAGE.file]
    assert rows(text, without) == [["1,000", "0.50"]]
    assert rows(text, with_idle) == [["800", "0.25"]]
    assert not rows(text, "Go to the outside"), "a case that was not run has no row"


def test_a_run_without_the_bridge_shows_plain_rates():
    default, _ = report.ROWS["kernel-server"]
    run = Run("2000-01-02", {"AppSwitch": "9.8.7"}, FULL)
    run.results.put(CASE, default, ROOT, [500])
    run.results.put(CASE, report.ROWS["go"][0], USER, [150])
    assert rows(PAGE.write(run)[PAGE.file], default) == [["500", ""]], "an ordinary user has no kernel generator"


def test_a_failed_run_is_repeated_and_named_on_the_page(tmp_path):
    run = Run("2000-01-02", {"AppSwitch": "9.8.7"}, FULL)
    lab = Lab(Procs(), tmp_path, FULL, run.results)
    outcomes = iter([None, Load(1, 70), *[None] * ATTEMPTS])

    def client():
        if load := next(outcomes):
            return load
        raise Unavailable("no answer")

    assert runner.sample(lab, "UDP upload", PASTA, client) == 70
    for benchmark in (PAGE, datagrams.PAGE):
        assert "1 for *pasta* in *UDP upload*" in " ".join(benchmark.write(run)[PAGE.file].split())
    with pytest.raises(Unavailable, match="no answer"):
        runner.sample(lab, "UDP upload", PASTA, client)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_datagrams_and_lookups_reach_the_outside(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:/usr/sbin:/sbin")
    for program in ("dnsmasq", "ip"):
        need(program)
    with Procs() as procs:
        lab = Lab(procs, tmp_path, Settings(rounds=1, transfer_s=0.05, stream_s=0.05), networks=[ROOT])
        datagrams.measure(lab, ["udp", "lookup"])
    assert not list(lab.results.gaps())
    for row in (*datagrams.report.ROWS["udp"], *datagrams.report.ROWS["lookup"]):
        assert lab.results.median(CASE, row, ROOT)
