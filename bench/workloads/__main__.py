"""Runs the workloads, as root: `python -m bench.workloads [--only NAME,…] [--networks NAME,…]`. See harness/page.py."""

import sys
from functools import partial

from ..harness import page
from ..report import workloads as report
from . import applications, runner, stacks

WORKLOADS = applications.WORKLOADS | stacks.WORKLOADS
PAGE = page.Page(
    report.NAME,
    list(WORKLOADS),
    partial(runner.measure, WORKLOADS, report.NETWORKS),
    report.files,
    networks=report.NETWORKS,
    switches=runner.switches_among(report.NETWORKS),
    details=report.costs,
)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
