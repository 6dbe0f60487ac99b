"""Renders the section of docs/results/performance.md on Docker, and its plot."""

from ..harness import traps
from ..harness.paths import PERFORMANCE
from ..harness.record import Run
from ..harness.stats import Results, ratio
from . import charts
from .tables import figure, gaps, made, reflow, span, spread, table, trap_table

NAME = "container-benchmarks"
BRIDGE, APPSWITCH = "bridge", "AppSwitch"
THROUGHPUT, REQUESTS, NAMES, START, CPU = "throughput", "requests", "names", "start", ", processor"
SIZES = {"1 KiB": 1 << 10, "8 KiB": 8 << 10, "64 KiB": 64 << 10, "128 KiB": 128 << 10, "1 MiB": 1 << 20}
REDIS = "redis-benchmark, GET"
NGINX_KEPT, NGINX_NEW = "nginx and wrk, kept connections", "nginx and wrk, a connection for each"
SERVERS = (REDIS, NGINX_KEPT, NGINX_NEW)
REDIS_BY_NAME, LOOKUP = BY_NAME = "redis-benchmark, a lookup and a connection for each", "`getaddrinfo()`"
TRUE = "`docker run --rm IMAGE true`"
_CELLS = {THROUGHPUT: tuple(SIZES), REQUESTS: SERVERS, NAMES: BY_NAME, START: (TRUE,)}
_COLOURS = {BRIDGE: charts.GREY, APPSWITCH: charts.ORANGE}


def files(run: Run) -> dict[str, str]:
    results = run.results
    kept, new = (
        figure(results.median(traps.traps_case(REQUESTS), cell, traps.TRAPS), 0) for cell in (NGINX_KEPT, NGINX_NEW)
    )
    text = f"""
## Docker

This section compares two containers on a Docker bridge network
with two on the same network with `--runtime appswitch`. Each client calls
its server by name, and TIME_WAIT is off. Processor time is that of the whole machine, for the same work.
{made(run, "make bench WHAT=containers")}
### Throughput

The plot shows the rate of iperf 2 for each size of its writes.
It repeats Figure 3 of [the paper](../concepts.md#terms-of-the-paper), which finds
"several times" the bridge's rate. Here it is {span(_ratio(results, THROUGHPUT, size) for size in SIZES)} times.

![Rate and processor time by the size of a write]({NAME}.svg)

{_table(results, "Gbit/s", THROUGHPUT)}

### Requests

{_table(results, "1000 requests a second", REQUESTS, NAMES)}

A request to nginx takes {kept} trapped calls on a kept connection, and {new} on a new one.

### Start

{_table(results, "ms", START)}

{gaps(results)}
"""
    return {PERFORMANCE: reflow(text) + "\n", f"{NAME}.svg": _plot(results)}


def _ratio(results: Results, case: str, cell: str) -> float | None:
    return ratio(results.median(case, cell, APPSWITCH), results.median(case, cell, BRIDGE))


def _table(results: Results, unit: str, *cases: str) -> str:
    rows = [
        [
            cell,
            *(spread(results.get(case, cell, name)) for name in _COLOURS),
            *(figure(_ratio(results, of, cell), 2) for of in (case, case + CPU)),
        ]
        for case in cases
        for cell in _CELLS[case]
    ]
    return table([unit, *_COLOURS, "AppSwitch ÷ bridge", "processor time ÷ bridge"], rows)


def counts(run: Run) -> str:
    """Return the tables of the traps for each write, request or start."""
    return "\n\n".join(trap_table(run.results, case, cells) for case, cells in _CELLS.items() if run.results.has(case))


def _plot(results: Results) -> str:
    plot = charts.figure("iperf 2 between two containers, by write size", 2, 1)
    panels = {THROUGHPUT: "Gbit/s", THROUGHPUT + CPU: "Processor time, ns for a KiB"}
    for axes, (case, unit) in zip(plot.axes, panels.items(), strict=True):
        charts.bars(axes, results, case, {size: size for size in SIZES}, _COLOURS)
        axes.set(ylabel=unit)
    return charts.to_svg(plot)
