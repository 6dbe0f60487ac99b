"""Renders the section of docs/results/container-benchmarks.md on Docker, and its plot."""

from __future__ import annotations

from collections.abc import Collection

from ..harness import traps
from ..harness.record import Run
from ..harness.stats import Results, ratio
from . import charts
from .tables import LATE_CLOSE, figure, gaps, made, reflow, span, spread, table, trap_counts

NAME = "container-benchmarks"
BRIDGE, APPSWITCH = "bridge", "AppSwitch"
THROUGHPUT, REQUESTS, NAMES, START, CPU = "throughput", "requests", "names", "start", ", processor"
SIZES = {"1 KiB": 1 << 10, "8 KiB": 8 << 10, "64 KiB": 64 << 10, "128 KiB": 128 << 10, "1 MiB": 1 << 20}
REDIS, NGINX_NEW = "redis-benchmark, GET", "nginx and wrk, a connection for each"
SERVERS = (REDIS, "nginx and wrk, kept connections", NGINX_NEW)
REDIS_BY_NAME, LOOKUP = BY_NAME = "redis-benchmark, a lookup and a connection for each", "`getaddrinfo()`"
TRUE = "`docker run --rm IMAGE true`"
_COLOURS = {BRIDGE: charts.GREY, APPSWITCH: charts.ORANGE}


def files(run: Run) -> dict[str, str]:
    results = run.results
    text = f"""
## Docker

This section compares two containers on a Docker bridge network
with two on the same network with `--runtime appswitch`. Each client calls
its server by name, and TIME_WAIT is off. Processor time is that of the whole machine.
{made(run, "make bench-containers", NAME)}
### Throughput

The plot shows the rate of iperf 2 for each size of its writes.
It repeats Figure 3 of [the paper](../concepts.md#terms-of-the-paper), which finds
"several times" the bridge's rate. Here it is {span(_ratio(results, THROUGHPUT, size) for size in SIZES)} times.
{LATE_CLOSE}

![Rate and processor time by the size of a write]({NAME}.svg)

{_tables(results, THROUGHPUT, SIZES, "Gbit/s", "processor, ns for a KiB", "write")}

### Servers
{_tables(results, REQUESTS, SERVERS, "1000 requests a second", "processor, µs for a request", "request")}

### Lookups
{_tables(results, NAMES, BY_NAME, "1000 requests a second", "processor, µs for a request", "request")}

### Start
{_tables(results, START, [TRUE], "ms", "processor, ms", "start")}

{gaps(results)}
"""
    return {f"{NAME}.md": reflow(text) + "\n", f"{NAME}.svg": _plot(results)}


def _ratio(results: Results, case: str, cell: str) -> float | None:
    return ratio(results.median(case, cell, APPSWITCH), results.median(case, cell, BRIDGE))


def _tables(results: Results, case: str, cells: Collection[str], unit: str, cpu_unit: str, each: str) -> str:
    """Return the tables of a case: its figures, their processor time, and the traps for `each`."""

    def row(of: str, cell: str) -> list[str]:
        return [
            cell,
            *(spread(results.get(of, cell, name)) for name in _COLOURS),
            figure(_ratio(results, of, cell), 2),
        ]

    compared = [
        table([head, *_COLOURS, "AppSwitch ÷ bridge"], [row(of, cell) for cell in cells])
        for of, head in ((case, unit), (case + CPU, cpu_unit))
    ]
    counts = [[cell, *trap_counts(results, case, cell)] for cell in cells]
    return "\n\n".join([*compared, table([f"AppSwitch, for each {each}", *traps.COLUMNS], counts)])


def _plot(results: Results) -> str:
    plot = charts.figure("iperf 2 between two containers, by write size", 2, 1)
    panels = {THROUGHPUT: "Gbit/s", THROUGHPUT + CPU: "Processor time, ns for a KiB"}
    for axes, (case, unit) in zip(plot.axes, panels.items(), strict=True):
        charts.bars(axes, results, case, {size: size for size in SIZES}, _COLOURS)
        axes.set(ylabel=unit)
    return charts.to_svg(plot)
