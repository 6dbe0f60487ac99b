"""The comparison of approaches: what follows from a client's answers, and how the page states it."""

import math
import sys
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parents[3]))

from bench.approaches import answers
from bench.approaches.answers import Answer
from bench.harness.lab import FULL
from bench.harness.record import Run
from bench.report import approaches as report

pytestmark = pytest.mark.tooling


def cells(run: Run, name: str) -> list[str]:
    """A row of the page, written from the run as it is stored."""
    text = report.files(Run.load(run.dump()))["performance.md"]
    rows = ([cell.strip() for cell in line.strip("|").split("|")] for line in text.splitlines())
    return next(row[1:] for row in rows if row[0] == name)


def test_an_incomplete_line_is_ignored() -> None:
    assert answers.parse("1.5 web0 10.0.0.1\n2.5 web0 10.0") == [Answer(1.5, "web0", "10.0.0.1")]


def test_an_outage_lasts_from_the_last_old_answer_to_the_first_new_one() -> None:
    found = answers.parse("2 old a\n1 old a\n6 new a\n5 new a\n")
    assert answers.outage(found, "old", "new") == 3
    assert answers.outage(found, "new", "unreachable") == math.inf


@pytest.mark.parametrize(("first", "second", "expected"), [("aa", "bb", True), ("aa", "aa", False), ("ab", "c", False)])
def test_callers_need_different_and_constant_addresses(first: str, second: str, expected: bool) -> None:
    one, other = ([Answer(0, "web", caller) for caller in callers] for callers in (first, second))
    assert answers.distinguishable(one, other) is expected


@pytest.mark.parametrize(
    ("outages", "expected"),
    [([30, 10, 20], "20 (10 to 30)"), ([math.inf], "never recovers"), ([10, 10, math.inf], "no recovery after move 3")],
)
def test_a_row_states_what_was_measured(outages: list[float], expected: str) -> None:
    run = Run("2000-01-02", {}, FULL)
    run.results.put(report.SHARING, report.SHARED, report.NAT, [1])
    run.results.put(report.CALLER, report.IDENTIFIED, report.NAT, [0])
    for cell, samples in ((report.OUTAGE, outages), (report.COMMANDS, [7]), (report.HOSTS, [3])):
        run.results.put(report.MOVE, cell, report.NAT, samples)
    assert cells(run, report.NAT)[:4] == ["yes", "no", expected, "7 on 3 hosts"]
    assert set(cells(run, report.VXLAN)) == {"not measured"}
