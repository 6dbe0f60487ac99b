"""Measures busy servers, as root: `python -m bench.busy [--only NAME,…] [--networks NAME,…]`. See harness/page.py."""

import sys
from collections.abc import Sequence

from ..harness import page
from ..harness.lab import Lab, need_descriptors
from ..report import busy as report
from ..report.beside_pasta import NETWORKS, SWITCHES
from . import runner
from .cases import CASES, DESCRIPTORS


def measure(lab: Lab, cases: Sequence[str]) -> None:
    """Measure one case after the other."""
    need_descriptors(DESCRIPTORS)
    for case in cases:
        runner.compare(lab, case, CASES[case], report.ROWS[case])


PAGE = page.Page(report.NAME, list(CASES), measure, report.files, networks=NETWORKS, switches=SWITCHES)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
