"""Renders a section of docs/results/performance.md: AppSwitch's overhead on one host."""

from collections.abc import Callable

from ..harness.lab import REFERENCE_ROUNDS, Lab
from ..harness.record import Run
from ..harness.stats import Results, ratio
from ..host import allow_list, footprint, peers, startup, stores, transactions, web
from ..host import table as large
from . import peers as alternatives
from .tables import beside, figure, gaps, made, reflow, span, spread, table

NATIVE, BRIDGE, OWN = "native loopback", "veth + bridge", "AppSwitch"
NO_CORE = Lab.NO_CORE
VARIANTS = (NATIVE, BRIDGE, OWN)


def markdown(run: Run) -> str:
    """Return the section."""
    sections: dict[str, Callable[[Run], str]] = {
        transactions.CASE: _connections,
        web.CASE: _requests,
        peers.CASE: alternatives.section,
        startup.CASE: _start,
        footprint.CASE: _footprint,
        large.CASE: _large,
        allow_list.CASE: _allow_list,
    }
    head = f"""
## TCP and the switch

{made(run, "make bench WHAT=host")}

This section measures single operations on one host. The column *without the core* has
{min(run.settings.rounds, REFERENCE_ROUNDS)} rounds.
"""
    measured = {case for case in sections if run.results.has(case)}
    if run.results.has(stores.CASE):
        measured.add(web.CASE)  # they share a table
    parts = [section(run) for case, section in sections.items() if case in measured]
    return reflow("\n\n".join([head, *parts, gaps(run.results)])) + "\n"


def _share(results: Results, case: str, cell: str, other: str = NATIVE) -> float | None:
    return ratio(results.median(case, cell, OWN), results.median(case, cell, other))


def _without_core(results: Results, case: str, cell: str) -> str:
    return beside(results.median(case, cell, NO_CORE), results.median(case, cell, NATIVE), 0)


def _connections(run: Run) -> str:
    results = run.results
    case = transactions.CASE
    cells = transactions.cells_of(transactions.PINNED) + transactions.cells_of(transactions.UNPINNED)
    rows = [
        [
            cell,
            spread(results.get(case, cell, NATIVE), 0),
            spread(results.get(case, cell, OWN), 0),
            figure(_share(results, case, cell)),
            _without_core(results, case, cell),
        ]
        for cell in cells
    ]
    head = ["µs: connect, 1 byte each way, close", NATIVE, OWN, "÷ native", NO_CORE]
    return f"""
### New connections

{table(head, rows)}

One client makes one connection at a time. *Over Unix* uses
[`--transport unix`](../reference/differences.md#unix-sockets-in-place-of-tcp).
"""


def _requests(run: Run) -> str:
    results = run.results
    rows = [
        [
            cell,
            *(spread(results.get(case, cell, variant), 0) for variant in VARIANTS),
            figure(_share(results, case, cell, BRIDGE), 2),
            _without_core(results, case, cell),
        ]
        for case, cells in ((web.CASE, web.CELLS), (stores.CASE, stores.CELLS))
        for cell in cells
    ]
    return f"""
### Proxies and databases

{table(["requests a second", *VARIANTS, "÷ bridge", NO_CORE], rows)}

The clients are wrk with {web.CONNECTIONS} connections, redis-benchmark with {stores.CLIENTS} clients, and `pgbench -S`
with {stores.PG_CLIENTS}. In both of its rows, the proxy opens a new connection to a second nginx for each request, as
it does unless its `upstream` sets `keepalive`.
"""


def _start(run: Run) -> str:
    variants = {
        "`true`": startup.NATIVE,
        "`appswitch run -- true`": startup.APPSWITCH,
        "… without the [compiled launcher](../guides/operating.md#check-the-compiled-core)": startup.PYTHON,
    }
    rows = [[label, spread(run.results.get(startup.CASE, startup.CELL, name), 1)] for label, name in variants.items()]
    return f"""
### Starting a program

{table([f"{run.settings.starts} starts of each", "ms"], rows)}
"""


def _footprint(run: Run) -> str:
    results = run.results
    rows = [
        [
            footprint.cell_name(count),
            figure(results.median(footprint.CASE, footprint.cell_name(count), footprint.PSS)),
            figure(results.median(footprint.CASE, footprint.cell_name(count), footprint.SWITCHES), 0),
        ]
        for count in footprint.COUNTS
    ]
    head = ["all processes of the switch", "memory, MiB (PSS)", f"context switches in {run.settings.idle_s:g} s idle"]
    return f"""
### An idle switch

{table(head, rows)}
"""


def _large(run: Run) -> str:
    results = run.results

    def row(cell: str, label: str) -> list[str]:
        return [label, *(spread(results.get(large.CASE, cell, variant)) for variant in large.COUNTS)]

    rows = [
        row(large.CONNECT, "connect(), µs"),
        row(large.STIRRED, "… while services change"),
        row(large.SIZE, "service table, MiB"),
        row(large.PSS, "memory of the switch, MiB"),
        row(large.LISTING, "`appswitch services -o json`, s"),
    ]
    return f"""
### Many services

{table(["", *large.COUNTS], rows)}

The services belong to another host and are written directly into the table.
"""


def _allow_list(run: Run) -> str:
    results, case, size = run.results, allow_list.CASE, allow_list.size_for(run.settings)
    cells = [allow_list.cell_name(stage) for stage in size.stages]
    times = span((results.ratios(case, cell, allow_list.LISTED, allow_list.PLAIN).median for cell in cells), 2)
    first, last = (
        " and ".join(figure(results.median(case, cell, role), 1) for role in allow_list.ROLES)
        for cell in (cells[0], cells[-1])
    )
    return f"""
### A long allow list

Under an [allow list](../guides/allow-lists.md) of {size.patterns:,} patterns, a connect takes {times} times as long as
under `--egress allow`. While the program looks up {size.stages[-1]:,} different names, the resident memory of the
{" and the ".join(allow_list.ROLES)} goes from {first} MiB to {last} MiB.
"""
