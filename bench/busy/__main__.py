"""Measures busy servers, as root: `python -m bench.busy [--only NAME,…] [--networks NAME,…]`. See harness/page.py."""

from __future__ import annotations

import sys
from collections.abc import Sequence

from ..harness import page
from ..harness.lab import Lab, need_descriptors
from ..report import busy as report
from ..report.beside_pasta import FILE, NETWORKS, SWITCHES
from . import listing, runner
from .cases import CASES, DESCRIPTORS


def measure(lab: Lab, cases: Sequence[str]) -> None:
    """Measure one case after the other, and after each proxy the kernel's time to list an epoll of its size."""
    need_descriptors(DESCRIPTORS)
    for case in cases:
        runner.compare(lab, case, CASES[case], report.ROWS[case])
        if case in report.PROXIES:
            lab.results.put(report.LISTING, case, "", listing.milliseconds(report.IDLE_COUNT, lab.settings.rounds))


PAGE = page.Page(report.NAME, list(CASES), measure, report.files, FILE, networks=NETWORKS, switches=SWITCHES)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
