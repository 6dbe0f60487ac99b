"""A run in which iperf's server closes a second late is repeated, and no other run is."""

import sys
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parents[3]))

from bench.harness.procs import Unavailable
from bench.harness.throughput import closed_late, repeat_if_late

pytestmark = pytest.mark.tooling


def report(end, rate=8000):
    return f"20000102030405,127.0.0.1,40000,127.0.0.1,5001,1,0.0-{end},1000,{rate}\n"


@pytest.mark.parametrize(
    ("seconds", "end", "is_late"),
    [(0.4, 0.4, False), (0.4, 1.2, False), (0.4, 1.4, True), (0.15, 1.1, True), (2, 2.0, False), (2, 3.0, True)],
)
def test_only_a_whole_second_counts_as_late(seconds, end, is_late):
    assert closed_late(report(end), seconds) == is_late
    assert closed_late(f"a warning, first\n{report(end)}", seconds) == is_late


@pytest.mark.parametrize("second", [report(0.4, rate=1), "connect failed"])
def test_a_late_run_is_repeated_but_a_slow_or_failed_one_is_kept(second):
    runs = iter([report(1.4), second, report(0.4)])
    assert repeat_if_late(lambda: next(runs), 0.4) == second


def test_a_network_that_is_always_late_gets_no_figure():
    with pytest.raises(Unavailable, match="a second late"):
        repeat_if_late(lambda: report(1.4), 0.4)
