"""Measures the fast paths, as root: `python -m bench.fast_paths [--only NAME,…]`. See harness/page.py."""

import os
import sys
from collections.abc import Sequence
from functools import partial

from ..busy.cases import DESCRIPTORS
from ..harness import page
from ..harness.lab import Lab, need_descriptors
from ..harness.procs import Unavailable
from ..report import fast_paths as report
from .cases import CASES, Sample


def _compare(lab: Lab, name: str) -> None:
    """Measure one row with its fast path and without it, in alternating rounds."""
    row = report.ROWS[name]
    turned_off = {report.WITH: row.baseline, report.WITHOUT: (*row.baseline, row.path)}

    def sample(variant: str, _cell: str) -> Sample:
        return CASES[name](lab, ",".join(turned_off[variant]))

    def keep(cell: str, variant: str, samples: list[Sample]) -> None:
        lab.results.put(report.RATE, cell, variant, [each.rate for each in samples])
        lab.results.put(report.TIME, cell, variant, [each.microseconds for each in samples])

    lab.say(name)
    lab.alternate(report.RATE, [name], {variant: partial(sample, variant) for variant in turned_off}, keep)


def measure(lab: Lab, names: Sequence[str]) -> None:
    """Measure one row after the other."""
    if os.geteuid() != 0:
        raise Unavailable("these cases need root, for their namespaces: run this with sudo")
    need_descriptors(DESCRIPTORS)
    for name in names:
        _compare(lab, name)


PAGE = page.Page(report.NAME, list(report.ROWS), measure, report.files)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
