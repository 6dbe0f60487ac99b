"""Turns reached probes into coverage.py's data, and sums its figures by package."""

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path

import coverage
from coverage.python import PythonFileReporter

from .probes import Branch, Probe
from .recording import Results

#: A step from one line to another. A negative destination leaves the function.
Arc = tuple[int, int]

_COUNTS = ("covered_lines", "num_statements", "covered_branches", "num_branches")


def to_coverage(modules: Iterable[Path], results: Results) -> coverage.Coverage:
    """Return the results as a measurement of coverage.py, which can then write any of its reports."""
    measured = coverage.Coverage(data_file=None, branch=True, config_file=False)
    data = measured.get_data()
    for path in modules:
        possible = PythonFileReporter(str(path), measured).arcs()
        data.add_arcs({str(path): set(_arcs(results.reached(path.read_bytes()), possible))})
        data.touch_file(str(path))
    return measured


def _arcs(reached: Iterable[Probe], possible: Iterable[Arc]) -> Iterator[Arc]:
    destinations = defaultdict(list)
    for start, end in possible:
        destinations[start].append(end)
    for probe in reached:
        yield probe.line, probe.line  # this stands for the line alone
        if isinstance(probe, Branch):
            yield from (
                (probe.line, end) for end in destinations[probe.line] if (end in probe.body) == probe.is_entered
            )


def table(json_report: Path, package: Path) -> str:
    """Return a row for each folder of the package and for each feature, and one for the total."""
    sums: dict[str, Counter[str]] = defaultdict(Counter)
    for name, file in json.loads(json_report.read_text())["files"].items():
        folders = Path(name).resolve().relative_to(package).parent.parts
        group = "/".join(folders[: 2 if folders[:1] == ("features",) else 1]) or "(top level)"
        sums[group].update({count: file["summary"][count] for count in _COUNTS})
    rows = [f"{'package':20}{'lines':>9}{'missed':>8}{'reached':>9}{'branches':>11}{'missed':>8}{'reached':>9}"]
    for group, counts in (*sorted(sums.items()), ("total", sum(sums.values(), Counter()))):
        if counts["num_statements"]:
            lines = _cells(counts["covered_lines"], counts["num_statements"])
            branches = _cells(counts["covered_branches"], counts["num_branches"])
            rows.append(f"{group:20}{lines}  {branches}")
    return "\n".join(rows)


def _cells(reached: int, total: int) -> str:
    share = f"{reached / total:.1%}" if total else "-"
    return f"{total:9}{total - reached:8}{share:>9}"
