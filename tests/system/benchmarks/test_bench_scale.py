"""`make bench WHAT=scale` with clusters so small that it takes a moment."""

import multiprocessing
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

sys.path.insert(0, str(Path(__file__).parents[3]))

from bench.harness import machine
from bench.harness.sections import section_of
from bench.report import signing
from bench.simulation import scale

pytestmark = pytest.mark.tooling

#: What makes a scene short.
_LESS: dict[str, Any] = {"seconds": 1.0, "count": 1, "deaths": 1, "worlds": 1, "services": 10, "sharing": 10}


def small(quick: bool) -> Iterator[scale.Cell]:
    """The smallest cluster of each kind of cell."""
    for name, arguments in CELLS(quick):
        if arguments["size"] == 10 or name in ("lossy", "slow"):
            yield name, {key: _LESS.get(key, value) for key, value in arguments.items()} | {"size": 10}


CELLS = scale.cells


@pytest.fixture(autouse=True)
def _small(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(scale, "cells", small)
    monkeypatch.setattr(scale, "RESULTS_DIR", tmp_path / "kept")
    monkeypatch.setattr(machine, "describe", lambda: {"AppSwitch": "9.8.7"})


def test_the_simulation_covers_everything_on_the_page(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(sys, "argv", ["bench.simulation.scale", "--workers", "1", "--write", str(tmp_path)])
    assert scale.main() == 0
    text = (tmp_path / "scale.md").read_text()
    own = text.replace(section_of(text, signing.HEADING), "")
    rows = [line for line in own.splitlines() if line.startswith("| ") and "---" not in line]
    assert len(rows) == 4 + 7 + 3 + 3 + 4  # the heads, and the rows of each table
    monkeypatch.setattr(sys, "argv", ["bench.simulation.scale", "--again", "--write", str(tmp_path / "again")])
    assert scale.main() == 0
    assert (tmp_path / "again" / "scale.md").read_text() == text


def test_an_interrupt_ends_the_processes_and_writes_nothing(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def interrupted(running: object) -> Iterator[None]:
        raise KeyboardInterrupt

    monkeypatch.setattr(scale, "as_completed", interrupted)
    monkeypatch.setattr(sys, "argv", ["bench.simulation.scale", "--workers", "1", "--write", str(tmp_path)])
    assert scale.main() == 130
    assert "interrupted" in capsys.readouterr().err
    assert multiprocessing.active_children() == []
    assert list(tmp_path.iterdir()) == []
