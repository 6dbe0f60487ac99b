"""Renders the section of docs/results/performance.md on new connections over a link with delay."""

from ..harness.stats import Results, ratio
from ..multihost.delay import APPSWITCH, CASE, CELLS, LINK_LOAD, NATIVE, ONE_WAY_US, WORKER_TIME
from .tables import figure, spread, table

VARIANTS = (NATIVE, APPSWITCH)
SATURATED = 0.7
"""The CPU load of the link emulator at which packets start to queue."""


def section(results: Results) -> str:
    """Return the table, and a note if the emulated link itself limited a rate."""
    rows = [
        [
            cell,
            *(spread(results.get(CASE, cell, variant), 0) for variant in VARIANTS),
            figure(ratio(results.median(CASE, cell, APPSWITCH), results.median(CASE, cell, NATIVE)), 2),
            spread(results.get(WORKER_TIME, cell, APPSWITCH), 0),
        ]
        for cell in CELLS
    ]
    return f"""
### A link with delay

{table(["connections/s", *VARIANTS, "÷ native", "workers, µs each"], rows)}

The link has a round trip of {2 * ONE_WAY_US / 1000:g} ms, and each connection takes two of them. That limits all rates,
so the processor time of both hosts' workers shows the cost better than the ratio does.

{_link(results)}
"""


def _link(results: Results) -> str:
    saturated = "; ".join(
        f"{cell}, {variant}"
        for cell in CELLS
        for variant in VARIANTS
        if (results.median(LINK_LOAD, cell, variant) or 0) >= SATURATED
    )
    return f"**The process that emulates the link may have limited these rates: {saturated}.**" if saturated else ""
