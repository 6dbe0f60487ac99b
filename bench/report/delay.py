"""Renders the section of docs/results/cluster-benchmarks.md on new connections over a link with delay."""

from __future__ import annotations

from ..harness.stats import Results, ratio
from ..multihost.delay import APPSWITCH, CASE, CELLS, CONNECTIONS, LINK_LOAD, NATIVE, ONE_WAY_US, WORKER_TIME
from .tables import IDLE_CORES, figure, idle_cores, spread, table

VARIANTS = (NATIVE, APPSWITCH)
SATURATED = 0.7
"""The CPU load of the link emulator at which packets start to queue."""


def section(results: Results) -> str:
    """Return the table, and a note on whether the emulated link itself limited a rate."""
    rows = [
        [
            cell,
            *(spread(results.get(CASE, cell, variant), 0) for variant in VARIANTS),
            figure(ratio(results.median(CASE, cell, APPSWITCH), results.median(CASE, cell, NATIVE)), 2),
            idle_cores(results, CASE, cell, VARIANTS),
            spread(results.get(WORKER_TIME, cell, APPSWITCH), 0),
        ]
        for cell in CELLS
    ]
    return f"""
### A link with delay

{table(["connections/s", *VARIANTS, "÷ native", IDLE_CORES, "workers, µs each"], rows)}

Two more hosts are joined by a link with a round trip of {2 * ONE_WAY_US / 1000:g} ms, so the answer to a SYN arrives
after the call that sent it, as on a real network. *Blocking*: one client connects, exchanges a byte and closes; the
rate follows from its median time. *Non-blocking*: wrk with {CONNECTIONS} connections at a time, and nginx.
Each connection takes two round trips, which limits both rates: the workers' time shows the cost better than the ratio
does. All instances are on the other host; natively there is always one.
*Workers*: the processor time of both hosts' workers. *Idle cores*: native / AppSwitch.

{_link(results)}
"""


def _link(results: Results) -> str:
    loads = {
        f"{cell}, {variant}": load
        for cell in CELLS
        for variant in VARIANTS
        if (load := results.median(LINK_LOAD, cell, variant)) is not None
    }
    if not loads:
        return ""
    saturated = "; ".join(name for name, load in loads.items() if load >= SATURATED)
    verdict = f"**It may have limited these rates: {saturated}.**" if saturated else "It was not saturated."
    return f"The link is a process on the same cores, busy for up to {max(loads.values()):.0%} of the time. {verdict}"
