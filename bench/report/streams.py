"""Renders the section of docs/results/performance.md on the throughput of one TCP stream."""

from ..harness.paths import PERFORMANCE
from ..harness.record import Run
from . import workloads
from .tables import gaps, made, reflow

NAME = "stream-benchmarks"
NETWORKS = workloads.COLUMNS
#: The bytes of one write, by the names that `--only` takes.
SIZES = {"iperf-1k": 1 << 10, "iperf-128k": 128 << 10}


def files(run: Run) -> dict[str, str]:
    """Return the section, by file name. It shows the sizes and networks that the run included."""
    results = run.results
    titles = {cell: f"iperf, writes of {SIZES[cell] >> 10} KiB" for cell in results.cells(workloads.CASE)}
    text = f"""
## One stream

This section measures an open connection within a host, on the networks of the [workloads](#ordinary-workloads). It
repeats the experiment of the paper's Figure 3. *Unix* is root's switch with the paper's Unix sockets,
[`--transport unix`](../reference/differences.md#unix-sockets-in-place-of-tcp), in place of TCP.

{made(run, "make bench WHAT=streams")}

{workloads.rates(results, "writes a second", titles)}

Each run of iperf 2 sends one stream for {run.settings.stream_s:g} s.

{gaps(results)}
"""
    return {PERFORMANCE: reflow(text) + "\n"}
