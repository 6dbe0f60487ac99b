"""Renders the section of docs/results/performance.md on the published ports of a copy's containers."""

from ..harness.record import Run
from .tables import figure, gaps, made, reflow, spread, table

NAME = "app-docker-benchmarks"
CASE = "published"
REQUEST, STREAM = CELLS = "a request on an open connection, µs", "one stream, Gbit/s"
OUTSIDE, INSIDE = "outside, at the machine's port", "in the copy"


def _comparison(run: Run) -> str:
    [plain_time, own_time], [plain_rate, own_rate] = (
        [run.results.median(CASE, cell, variant) for variant in (OUTSIDE, INSIDE)] for cell in CELLS
    )
    if not (plain_time and own_time and plain_rate and own_rate):
        return ""
    return (
        f"In the copy, a request takes {figure((own_time - plain_time) / 1000, 2)} ms longer, and a stream keeps "
        f"{figure(100 * own_rate / plain_rate, 0)}% of its rate."
    )


def markdown(run: Run) -> str:
    """Return the section."""
    rows = [[row, *(spread(run.results.get(CASE, cell, row)) for cell in CELLS)] for row in (OUTSIDE, INSIDE)]
    text = f"""
## A copy's published ports

An ordinary user runs a worktree with [its own Docker](../guides/docker.md). Two clients reach the same container:
one from a plain terminal, and one from `app run`, whose data passes the copy's proxy as well as the engine's. A request
is one byte each way, and iperf sends the stream.

{made(run, "make bench WHAT=app-docker")}

{table(["client", *CELLS], rows)}

{_comparison(run)}

{gaps(run.results)}
"""
    return reflow(text) + "\n"
