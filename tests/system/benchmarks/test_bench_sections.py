"""A command that shares a page of docs/results with others rewrites its own section, and nothing else."""

import importlib
from pathlib import Path

import pytest
from bench.harness import page
from bench.harness.lab import FULL
from bench.harness.record import Run
from bench.harness.sections import OWN_MACHINE, SHARED_MACHINE, section_of, with_section
from bench.report import sandbox, secure, streams, workloads

from external.compat import report as compat

pytestmark = pytest.mark.slow

HEADINGS = {
    "__main__": "## TCP and the switch",
    "features.udp": "## UDP",
    "multihost.kernel": "## The kernel generator",
    "features.sandbox": "## Sandboxes",
    "features.forward": "## Forwarders",
    "features.commands": "## Commands",
    "workloads.__main__": "## Ordinary workloads",
    "busy.__main__": "## Busy servers",
    "busy.datagrams": "## UDP and DNS",
    "workloads.streams": "## One stream",
    "multihost.cluster": "## Five hosts",
    "pressure.__main__": "## Under pressure",
    "multihost.failover": "## Connects that can fail over",
    "multihost.secure": "## Encryption",
    "multihost.gateway": "## Gateways",
    "multihost.detection": "## Failure detection",
    "multihost.fleet": "## A large cluster",
    "features.containers": "## Docker",
    "features.app_docker": "## A copy's published ports",
    "features.kubernetes": "## Kubernetes",
    "fast_paths.__main__": "## Fast paths",
    "approaches.__main__": "## Approaches, measured",
}
DATE = "2000-01-02"


def assert_only_one_section_is_new(before: str, after: str, heading: str) -> None:
    old, new = section_of(before, heading), section_of(after, heading)
    assert DATE in new
    assert after.replace(new, old) == before


@pytest.mark.parametrize("module", HEADINGS)
def test_a_benchmark_rewrites_only_its_section(module: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    benchmark = importlib.import_module(f"bench.{module}").PAGE
    run = Run(DATE, dict.fromkeys(["AppSwitch", secure.WIREGUARD, secure.MTU, secure.STUNNEL, sandbox.PEER], "1"), FULL)
    run.results.put("a case", "that was", "not measured", [], "so the section lists it")
    (tmp_path / f"{benchmark.name}.json").write_text(run.dump())
    monkeypatch.setattr(page, "RESULTS_DIR", tmp_path)
    page.main(benchmark, ["--again", "--write", str(tmp_path)])
    before, after = ((folder / benchmark.file).read_text() for folder in (page.PAGES_DIR, tmp_path))
    assert_only_one_section_is_new(before, after, HEADINGS[module])


def test_the_report_on_programs_keeps_the_test_suites() -> None:
    before = (page.PAGES_DIR / "compatibility.md").read_text()
    assert_only_one_section_is_new(before, with_section(before, compat.markdown([], {}, {}, DATE)), "## Programs")


@pytest.mark.parametrize("head", ["# Title", "# Title\n\n## Advice\n\nNo figures.\n\n## Method"], ids=["top", "method"])
def test_a_section_describes_its_machine_only_if_the_page_has_another(head: str) -> None:
    def section(heading: str, machine: str) -> str:
        return f"## {heading}\n\nFigures.\n\n{OWN_MACHINE}{machine}."

    def page_of(machine: str) -> str:
        return f"{head}\n\n{SHARED_MACHINE}{machine}.\n\n## A\n\nFigures.\n\n## B\n\nFigures.\n"

    assert with_section(page_of("abacus"), section("A", "abacus")) == page_of("abacus")
    mixed = with_section(page_of("abacus"), section("B", "slide rule"))
    assert mixed == f"{page_of('abacus')}\n{OWN_MACHINE}slide rule.\n"
    assert with_section(mixed, section("A", "slide rule")) == page_of("slide rule")


def test_the_streams_are_measured_on_each_network_of_their_table() -> None:
    pairs = [(size, network) for size in streams.SIZES for network in streams.NETWORKS]
    assert [pair for pair in pairs if not workloads.is_measured(*pair)] == []
