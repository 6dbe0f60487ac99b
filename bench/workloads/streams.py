"""Measures one TCP stream on the workloads' networks, as root: `python -m bench.workloads.streams`."""

import sys
from functools import partial

from ..harness import page, throughput
from ..report import streams as report
from . import runner
from .networks import APP
from .stacks import Client, Stack

_PORT = 5001


def _iperf(stack: Stack, *, size: int) -> Client:
    """Return a client that counts each write as a request."""
    address = stack.network.address(APP)
    stack.serve(APP, ["iperf", "-s", "-p", str(_PORT)])
    stack.wait_for_port(APP, _PORT)
    seconds = stack.lab.settings.stream_s
    argv = ["iperf", "-c", address, "-p", str(_PORT), "-l", str(size), "-t", f"{seconds:g}", "-y", "C"]
    return lambda: throughput.parse_writes(throughput.repeat_if_late(partial(stack.run, argv), seconds), size)


WORKLOADS = {name: partial(_iperf, size=size) for name, size in report.SIZES.items()}
PAGE = page.Page(
    report.NAME,
    list(WORKLOADS),
    partial(runner.measure, WORKLOADS, report.NETWORKS),
    report.files,
    networks=report.NETWORKS,
    switches=runner.switches_among(report.NETWORKS),
)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
