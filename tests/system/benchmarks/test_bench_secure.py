"""The sections of the measured pages that concern a secure cluster: encryption and signing."""

import sys
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parents[3]))

from bench.harness.lab import FULL, Lab, Settings
from bench.harness.procs import Procs
from bench.harness.record import Run
from bench.report import secure
from bench.simulation import signing

pytestmark = pytest.mark.tooling

BEFORE, AFTER = "# Title\n\n## First\n\nText.\n", "\n## What limits the size of a cluster\n\nMore.\n"


def encrypted(own: list[float], wireguard: str = "wireguard-go v1") -> Run:
    about = {"AppSwitch": "9.8.7", secure.WIREGUARD: wireguard, secure.MTU: "1420", secure.STUNNEL: "stunnel 5"}
    run = Run("2000-01-02", about, FULL)
    run.results.put(secure.CASE, secure.THROUGHPUT, secure.TUNNEL, [1, 2, 4])
    run.results.put(secure.CASE, secure.THROUGHPUT, secure.APPSWITCH, own)
    return run


def test_ratios_are_those_of_the_same_round() -> None:
    own = [1, 1.9, 2]
    text = secure.markdown(encrypted(own))
    assert "0.95 (0.50 to 1.00)" in text
    assert "goal" not in text


@pytest.mark.parametrize("wireguard", ["wireguard-go v1", secure.KERNEL])
def test_the_section_names_its_wireguard(wireguard: str) -> None:
    text = " ".join(secure.markdown(encrypted([1], wireguard)).split())
    assert f"served by **{wireguard}**" in text
    assert ("through a process" in text) == (wireguard != secure.KERNEL)


def test_signatures_are_timed_in_a_small_cluster(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    report = signing.report
    monkeypatch.setattr(report, "HOSTS", 10)
    monkeypatch.setattr(report, "ROWS", (1, 20))
    run = Run("2000-01-02", {"AppSwitch": "9.8.7"}, Settings(rounds=1))
    signing.measure(Lab(Procs(), tmp_path, run.settings, run.results), [report.CASE])
    cells = report.LEDGER_SIZE, report.LOAD, report.JOIN_TIME, *map(report.taking, report.ROWS)
    assert run.results.cells(report.CASE) == list(cells)
    text = report.with_section(BEFORE + AFTER, run)
    assert text.startswith(f"{BEFORE}\n{report.HEADING}\n")
    assert text.endswith(AFTER)
    assert report.with_section(text, run) == text
