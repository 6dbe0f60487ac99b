"""Renders a section of docs/results/benchmarks.md: AppSwitch's overhead per datagram."""

from __future__ import annotations

from ..harness.lab import Lab
from ..harness.record import Run
from ..harness.stats import Figure, Results, ratio
from .tables import figure, gaps, made, reflow, span, spread, table

NATIVE, BRIDGE, RELAYED, APPSWITCH = "native loopback", "bridge", "by the relay", Lab.APPSWITCH
COLUMNS = (NATIVE, BRIDGE, APPSWITCH, RELAYED)
EXCHANGE, ONE_WAY, SENT, CPU_TIME = "exchange", "one way", "sent", "relay"
PINNED, UNPINNED = "one core", "unpinned"
RELAY = "relay"
#: The case names for sockperf's latency, its received and sent rates, and iperf's received rate.
PERF, PERF_CAME, PERF_SENT, IPERF = "sockperf", "sockperf came", "sockperf sent", " iperf"
PERF_SIZES, IPERF_SIZE = (100, 1400), 1400
SIZES = (100, 1400, 8000)
FILE = "benchmarks.md"


def cell(size: int, placement: str) -> str:
    """Return the name of a table row."""
    return f"{size} bytes, {placement}"


def markdown(run: Run) -> str:
    """Return the section."""
    results = run.results
    cells = [cell(size, placement) for placement in (PINNED, UNPINNED) for size in SIZES]
    perf = [cell(size, PINNED) for size in PERF_SIZES]
    exchanges = [_row(results, EXCHANGE, one, one) for one in cells]
    # sockperf reports half of the round-trip time.
    exchanges += [_row(results, PERF, one, f"{one}, by sockperf", 2) for one in perf]
    one_way_rows = [_row(results, ONE_WAY, one, one, 0.001) for one in cells]
    one_way_rows += [_row(results, PERF_CAME, one, f"{one}, by sockperf", 0.001) for one in perf]
    one = cell(IPERF_SIZE, PINNED)
    one_way_rows.append(_row(results, IPERF, one, f"{one}, by iperf 2", 0.001))
    times = [results.median(CPU_TIME, placement, RELAYED) for placement in (PINNED, UNPINNED)]
    head = ["", *COLUMNS, "AppSwitch ÷ native"]
    text = f"""
## UDP

This section compares the cost of a datagram on one host with native loopback, and with two network namespaces on a
Linux bridge.
[Workloads](workload-benchmarks.md) has the cost of a new socket.

{made(run, "make bench-udp", "udp-benchmarks")}

*AppSwitch*: the kernel carries established conversations, as it does for
[root's programs](../reference/addresses.md#udp). *By the
relay*: a process of the switch carries each datagram, as it does for ordinary users. *One core*: all processes,
including the switch's, share one processor. *Unpinned*: the scheduler places them. The rows of sockperf and iperf are
single runs, which cross-check the benchmark's own client.

### Round trips

{table(["µs: a datagram and its answer", *head[1:]], exchanges)}

### One-way rates

{table(["thousands of datagrams received a second", *head[1:]], one_way_rows)}

The client sends as fast as it can. Datagrams that the server cannot read in time are lost, as they are natively. The
relay spends {span(times)} µs of processor time on each datagram, so a fast sender keeps one more core busy.

{gaps(results)}
"""
    return reflow(text) + "\n"


def _row(results: Results, case: str, one: str, label: str, times: float = 1) -> list[str]:
    found = [results.get(case, one, variant) for variant in COLUMNS]
    scaled = [Figure(tuple(times * sample for sample in each.samples), each.reason) for each in found]
    share = ratio(results.median(case, one, APPSWITCH), results.median(case, one, NATIVE))
    return [label, *map(spread, scaled), figure(share)]
