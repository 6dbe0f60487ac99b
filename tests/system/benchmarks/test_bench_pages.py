"""The pages of figures: what is kept of a run, and what the pages say of it."""

import json
import signal
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

import pytest

sys.path.insert(0, str(Path(__file__).parents[3]))

from bench import __main__ as host
from bench.busy import datagrams
from bench.features import udp
from bench.harness import cpu, machine, page
from bench.harness.lab import FULL, Lab
from bench.harness.procs import Unavailable
from bench.harness.record import Run
from bench.multihost import cluster, detection, fleet
from bench.report import scale, scale_plot

pytestmark = pytest.mark.tooling

NATIVE, BRIDGE, OWN = "native loopback", "veth + bridge", "AppSwitch"
CELL = "Redis, new connections"


def run_of(*figures: tuple[str, str, str, Sequence[float]]) -> Run:
    run = Run("2000-01-02", {"AppSwitch": "9.8.7", "Processor": "Abacus"}, FULL)
    for figure in figures:
        run.results.put(*figure)
    return run


def row(text: str, begins: str) -> list[str]:
    """The cells of the one row of a page that begins so."""
    [line] = [line for line in text.splitlines() if line.startswith(f"| {begins} ")]
    return [cell.strip() for cell in line.strip("|").split("|")][1:]


@pytest.fixture
def measured(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[list[str]]:
    """Figures go below the test's own folder; what is measured is noted here."""
    monkeypatch.setattr(page, "RESULTS_DIR", tmp_path / "kept")
    monkeypatch.setattr(machine, "describe", lambda: {"AppSwitch": "9.8.7"})
    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    yield []
    for number, handler in handlers.items():
        signal.signal(number, handler)


def made_up(measured: list[str], figures: dict[str, Sequence[float]]) -> page.Page:
    def measure(lab: Lab, cases: Sequence[str]) -> None:
        measured.extend(cases)
        for variant, samples in figures.items():
            lab.results.put("stores", CELL, variant, samples, f"{lab.folder}/redis is not there")

    return page.Page("benchmarks", ["stores", "other"], measure, host.write)


def test_a_page_is_regenerated_from_saved_results(measured: list[str], tmp_path: Path) -> None:
    one = made_up(measured, {NATIVE: [1, 2, 4], OWN: [3, 5, 4]})
    first, second = tmp_path / "first", tmp_path / "second"
    assert page.main(one, ["--write", str(first)]) == 0
    assert measured == ["stores", "other"]
    kept = json.loads((tmp_path / "kept" / "benchmarks.json").read_text())
    assert [figure["samples"] for figure in kept["figures"]] == [[1, 2, 4], [3, 5, 4]]
    assert page.main(one, ["--again", "--write", str(second)]) == 0
    assert len(measured) == 2, "nothing was measured the second time"
    assert (first / "performance.md").read_text() == (second / "performance.md").read_text()


@pytest.mark.parametrize(("steal", "is_disturbed"), [(50, False), (380, True)])
def test_steal_time_keeps_a_run_out_of_the_docs(measured, tmp_path, monkeypatch, capsys, steal, is_disturbed):
    ticks = iter([Counter(user=7, steal=9000), Counter(user=7 + 1000 - steal, steal=9000 + steal)])
    monkeypatch.setattr(cpu, "read_ticks", lambda: next(ticks))
    monkeypatch.setattr(page, "PAGES_DIR", tmp_path)
    file = tmp_path / "performance.md"
    file.write_text("earlier figures")
    one = made_up(measured, {NATIVE: [1], OWN: [3]})
    assert page.main(one, []) == int(is_disturbed)
    assert (file.read_text() == "earlier figures") == is_disturbed
    assert ("withheld 38 %" in capsys.readouterr().err) == is_disturbed

    assert page.main(one, ["--again"]) == 0
    text = " ".join(file.read_text().split())
    assert (f"Steal time was {steal / 10} %" in text) == is_disturbed
    assert ("disturbed these figures" in text) == is_disturbed


def test_a_partial_run_is_printed_and_saved_separately(
    measured: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert page.main(made_up(measured, {OWN: [3.0]}), ["--quick", "--only", "other"]) == 0
    assert measured == ["other"]
    assert row(capsys.readouterr().out, CELL)[2] == "3"
    assert [path.name for path in (tmp_path / "kept").iterdir()] == ["benchmarks-part.json"]


def test_comparisons_get_their_own_switches_and_are_not_published(measured, tmp_path, capsys):
    other = tmp_path / "earlier/.venv/bin/appswitch"
    other.parent.mkdir(parents=True)
    other.touch(0o755)

    def rate(lab, variant):
        with lab.using(variant):
            switch = lab.switch()
        return 100 if switch.executable == str(other) else 200 if switch.without == "core" else 400

    def measure(lab, cases):
        chosen = [variant for variant in lab.variants(["bridge", "root"]) if variant.runs("udp")]
        clients = {variant.name: lambda _, variant=variant: rate(lab, variant) for variant in chosen}
        lab.alternate("busy", ["UDP upload"], clients, lambda *figure: lab.results.put("busy", *figure))
        lab.skip("busy", ["UDP download"], chosen[-1].name, "the comparison broke")

    variants = f"root checkout={tmp_path}/earlier", "root without=core only=udp", "root without=tun only=lookup"
    options = [f"--compare={variant}" for variant in variants]
    page.main(replace(datagrams.PAGE, measure=measure), [*options, "--rounds=1", f"--write={tmp_path}"])
    printed = [row(line, "UDP upload")[1:] for line in capsys.readouterr().out.splitlines() if "upload" in line]
    assert printed == [["4.00", "0.25", "1.00"], ["2.00", "0.50", "1.00"]]
    text = (tmp_path / datagrams.PAGE.file).read_text()
    assert "AppSwitch 9.8.7" in text
    assert not [words for words in ("/earlier", "without core", "comparison broke") if words in text]


@pytest.mark.parametrize(
    ("variant", "words"),
    [
        ("bridge without=core", "no network with a switch"),
        ("root", "changes nothing"),
        ("root core", "not understood"),
        ("root without=core only=tcp", "'tcp' is unknown"),
        ("root checkout=/nonexistent", "run `make bpf`"),
    ],
)
def test_a_wrong_comparison_is_refused(variant, words, capsys):
    with pytest.raises(SystemExit):
        page.main(datagrams.PAGE, ["--again", "--no-write", "--compare", variant])
    assert words in capsys.readouterr().err


def test_missing_results_are_reported(measured: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    one = made_up(measured, {NATIVE: [1.0], OWN: []})
    assert page.main(one, ["--again"]) == 1
    assert "measure first" in capsys.readouterr().err
    assert page.main(one, ["--write", str(tmp_path)]) == 1
    text = (tmp_path / "performance.md").read_text()
    assert f"- stores, {OWN}: redis is not there ({CELL})" in text
    assert row(text, CELL)[2:4] == ["not measured"] * 2


@pytest.mark.parametrize(("error", "code"), [(Unavailable("run it as root"), 1), (KeyboardInterrupt(), 130)], ids=str)
def test_a_run_that_ends_early_writes_nothing(
    measured: list[str], tmp_path: Path, error: BaseException, code: int, capsys: pytest.CaptureFixture[str]
) -> None:
    def measure(lab: Lab, cases: Sequence[str]) -> None:
        raise error

    assert page.main(page.Page("benchmarks", ["all"], measure, host.write), ["--write", str(tmp_path)]) == code
    assert list(tmp_path.iterdir()) == []
    assert capsys.readouterr().err.startswith("bench: ")


def test_the_host_page_has_medians_ranges_and_ratios() -> None:
    run = run_of(
        ("stores", CELL, NATIVE, [10, 20, 40]),
        ("stores", CELL, BRIDGE, [4, 4, 4]),
        ("stores", CELL, OWN, [8, 9, 10]),
        ("transactions", "blocking server, one core", NATIVE, [100]),
        ("transactions", "blocking server, one core", OWN, [250]),
        ("http", "nginx as a proxy, only clients keep connections", BRIDGE, [1000]),
        ("http", "nginx as a proxy, only clients keep connections", OWN, [1500]),
    )
    text = host.write(run)["performance.md"]
    cells = ["20 (10 to 40)", "4 (4 to 4)", "9 (8 to 10)", "2.25"]
    assert row(text, CELL)[:4] == cells
    assert row(text, "blocking server, one core")[:3] == ["100", "250", "2.50"]
    assert row(text, "nginx as a proxy, only clients keep connections")[3] == "1.50"
    for words in ("AppSwitch 9.8.7", "2000-01-02", "`make bench WHAT=host`"):
        assert words in text
    assert "idle switch" not in text, "a case that was not run has no section"


@pytest.mark.parametrize(("cores", "is_busy"), [("1.97 of 2", False), ("1.20 of 2", True)])
def test_a_page_says_if_the_machine_was_not_idle(cores: str, is_busy: bool) -> None:
    run = run_of()
    run.machine[machine.IDLE] = cores
    text = " ".join(host.write(run)["performance.md"].split())
    assert (f"**not idle** before the run ({cores} cores idle)" in text) == is_busy


def test_alternatives_are_compared_within_each_round() -> None:
    cell = "nginx, new connections"
    run = run_of(("peers", cell, OWN, [100, 600, 400]), ("peers", cell, "two HAProxy", [100, 300, 800]))
    assert row(host.write(run)["performance.md"], cell) == ["1.00 (0.50 to 2.00)", "not measured", "not measured"]


@pytest.mark.parametrize(("load", "is_saturated"), [(0.3, False), (0.9, True)])
def test_a_saturated_link_is_reported(load: float, is_saturated: bool) -> None:
    cell = "blocking, 1 instance"
    run = run_of(
        ("delay", cell, "native", [800]),
        ("delay", cell, OWN, [600]),
        ("delay worker time", cell, OWN, [250]),
        ("delay link load", cell, "native", [load]),
    )
    text = cluster.PAGE.write(run)["performance.md"]
    assert row(text, cell)[2:] == ["0.75", "250"]
    assert ("rates: blocking, 1 instance, native." in " ".join(text.split())) == is_saturated


def test_a_cluster_s_page() -> None:
    run = run_of(
        ("transaction", "blocking server, one core", "native", [50]),
        ("transaction", "blocking server, one core", OWN, [300]),
        ("transaction", "blocking server, one core", Lab.NO_CORE, [400]),
        ("propagation", "new listener", OWN, range(1, 101)),
        ("idle", "CPU", OWN, [1, 2, 3]),
    )
    text = cluster.PAGE.write(run)["performance.md"]
    assert row(text, "connect, 1 byte each way, close, µs; one core") == ["50.0", "300", "6.00", "400 (8.00)"]
    assert row(text, "new listener") == ["50.0", "100", "100"]
    assert "2.0 (1.0 to 3.0) ms" in text


def test_the_fleet_page_has_packets_and_processor_time() -> None:
    run = run_of(("fleet", "unnamed", OWN, [9]), ("fleet", "many instances", OWN, [1, 2, 3]))
    text = fleet.PAGE.write(run)["performance.md"]
    assert row(text, "each of 100 unnamed") == ["9"]
    assert row(text, "… with 40 instances") == ["2.00 (1.00 to 3.00)"]


def test_the_detection_page_has_a_row_for_each_case() -> None:
    report = detection.report
    assert {case for case, _ in report.TIMES} | set(report.ALARMS) == set(detection.CASES)
    run = run_of(("detection", "kill", "failed", [4, 5, 6]), ("detection", "loss", "suspect", [2]))
    text = detection.PAGE.write(run)["performance.md"]
    assert row(text, "a host is killed") == ["5.0 (4.0 to 6.0)"]
    assert row(text, "all hosts lose") == ["2", "not measured"]
    assert "`make bench WHAT=detection`" in text


def test_udp_s_page() -> None:
    run = run_of(
        ("exchange", "100 bytes, one core", NATIVE, [20]),
        ("exchange", "100 bytes, one core", OWN, [25]),
        ("one way", "1400 bytes, unpinned", OWN, [30_000, 40_000]),
    )
    exchanges, _, ways = udp.PAGE.write(run)["performance.md"].partition("| thousands")
    assert row(exchanges, "100 bytes, one core") == ["20.0", "not measured", "25.0", "not measured", "1.25"]
    assert row(ways, "1400 bytes, unpinned")[2] == "35.0 (30.0 to 40.0)", "thousands"


def test_the_page_of_simulated_clusters() -> None:
    run = scale.Run("2000-01-02", {"AppSwitch": "9.8.7"})
    cells = []
    for size in (10, 1000):
        octets = {"datagram_octets": 100.0, "stream_octets": size}
        cells += [
            ("rows", {"size": size, "loss": 0.0}, {"times": [[0.1, 0.2, 0.3, 0.4], [0.1, 0.2, 0.3, 0.6]]}),
            ("rows", {"size": size, "loss": 0.3}, {"times": [[0.1, 0.2, 0.3, 0.7]]}),
            ("missed", {"size": size, "loss": 0.3}, {"took": [3.0, 4.0, 5.0]}),
            ("joining", {"size": size}, {"seed": 2000.0}),
            ("load", {"size": size}, octets | {"cpu": 0.004, "comparisons": 0}),
            ("everybody", {"size": size}, {"whole": [7.0, 9.0]}),
            ("idle", {"size": size}, octets),
            ("idle", {"size": size, "whole": True}, octets),
        ]
    run.cells += cells
    text = scale.markdown(run)
    propagation = text.partition("## Repair")[0]
    assert row(propagation, "0 % loss: median") == ["0.40", "0.40"]
    assert row(propagation, "0 % loss: maximum") == ["0.60", "0.60"]
    assert row(text, "number of misses") == ["3", "3"]
    assert row(text, "maximum, without loss") == ["9.0", "9.0"]
    assert row(text, "idle: bytes sent per second") == ["110", "1,100"]
    with pytest.raises(ValueError, match="inf"):
        scale.finite(float("inf"), 2)
    ElementTree.fromstring(scale_plot.svg(run))
