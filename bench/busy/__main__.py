"""Runs the cases, as root: `python -m bench.busy [--only NAME,…] [--networks NAME,…]`. See harness/page.py."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial

from ..harness import page
from ..harness.lab import Lab, need_descriptors
from ..harness.procs import Unavailable
from ..report import busy as report
from ..workloads.stacks import Stack
from . import networks
from .cases import CASES, CLUSTER_CASE, DESCRIPTORS


def measure(lab: Lab, cases: Sequence[str]) -> None:
    """Measure one case after the other, each on new networks."""
    if os.geteuid() != 0:
        raise Unavailable("these cases need root, for their namespaces and NAT: run this with sudo")
    need_descriptors(DESCRIPTORS)
    for case in cases:
        lab.say(case)
        _compare(lab, case)


def _compare(lab: Lab, case: str) -> None:
    rows = report.ROWS[case]

    def start(name: str, cleanup: ExitStack) -> Callable[[str], float]:
        network = networks.create(name, lab, cleanup, is_cluster=case == CLUSTER_CASE)
        clients = dict(zip(rows, CASES[case](Stack(network, f"{case}-{name}", cleanup)), strict=True))
        return lambda row: clients[row]().rate

    with ExitStack() as stack:
        variants: dict[str, Callable[[str], float]] = {}
        for name in lab.networks or report.NETWORKS:
            lab.offer(variants, report.CASE, rows, name, partial(start, name), stack)
        lab.alternate(report.CASE, rows, variants, partial(lab.results.put, report.CASE))


PAGE = page.Page(report.NAME, list(CASES), measure, report.files, report.FILE, networks=report.NETWORKS)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
