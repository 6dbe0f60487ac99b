"""Renders the section of docs/results/performance.md on the kernel generator."""

from ..harness.record import Run
from ..harness.stats import Results
from .tables import gaps, made, reflow, spread, table

NAME = "kernel-benchmarks"
NATIVE, BRIDGE, DEFAULT, KERNEL, FALLBACK = "native", "bridge", "default", "kernel", "fallback"
ONE_HOST, TWO_HOSTS = "one-host", "two-hosts"
NGINX, REDIS, KEPT = "nginx", "Redis", "nginx, kept connections"
CASES = {ONE_HOST: (NGINX, REDIS, KEPT), TWO_HOSTS: (REDIS,)}

#: Only ratios of the kernel generator are shown, because other pages have the rates of the other networks.
_RATIOS = ((KERNEL, NATIVE), (KERNEL, BRIDGE), (KERNEL, DEFAULT), (FALLBACK, DEFAULT))


def _row(results: Results, case: str, cell: str) -> list[str]:
    """Return a table row: the kernel generator's rate, and the ratios."""
    ratios = [spread(results.ratios(case, cell, *pair), 2) for pair in _RATIOS]
    return [f"{case.replace('-', ' ')}: {cell}", spread(results.get(case, cell, KERNEL), 0), *ratios]


def markdown(run: Run) -> str:
    """Return the section."""
    rows = [_row(run.results, case, cell) for case, cells in CASES.items() for cell in cells]
    text = f"""
## The kernel generator

{made(run, "make bench WHAT=kernel")}

{table(["requests a second", KERNEL, *map(" ÷ ".join, _RATIOS)], rows)}

wrk and redis-benchmark open a new connection for each request, unless the row says otherwise. *{DEFAULT.capitalize()}*
and *{KERNEL}* use that [generator](../reference/generators.md#the-kernel-generator) on both sides, and *{FALLBACK}* is
a client with `--transport tcp`, whose data is copied to a kernel server. The hosts are network namespaces. Between
them, the bridge has NAT, as for Docker's published ports.

{gaps(run.results)}
"""
    return reflow(text) + "\n"
