"""Renders the section of docs/results/performance.md on sandboxes."""

from ..harness.record import Run
from ..harness.stats import Results
from .tables import made, reflow, spread, table

NAME = "sandbox-benchmarks"
NATIVE, OWN, PEER = VARIANTS = "native", "`--sandbox`", "sandbox-runtime"
START, DOWNLOAD = CASES = "start", "download"
WITH_LAUNCHER, IN_PYTHON = "start", "start, without the compiled launcher"
DIRECT, PROXIED = "download 500 MB by HTTPS", "the same through squid, with `--egress-proxy`"
#: The rounds of the benchmark for each round of the settings. They are short, and vary widely.
ROUNDS_FACTOR = 3

_CELLS = {START: (WITH_LAUNCHER, IN_PYTHON), DOWNLOAD: (DIRECT, PROXIED)}


def _row(results: Results, case: str, cell: str) -> list[str]:
    figures = [results.get(case, cell, variant) for variant in VARIANTS]
    return [cell, *(spread(figure) if figure.samples else "" for figure in figures)]


def markdown(run: Run) -> str:
    """Return the section."""
    rows = [_row(run.results, case, cell) for case in CASES if run.results.has(case) for cell in _CELLS[case]]
    text = f"""
## Sandboxes

An ordinary user's program runs natively, in a [sandbox](../guides/sandbox.md), and under sandbox-runtime
{run.machine[PEER]}.

{made(run, "make bench WHAT=sandbox", run.settings.rounds * ROUNDS_FACTOR)}

{table(["milliseconds", *VARIANTS], rows)}

With `@FILE`, `--egress-report` and a few other options, `run` cannot use the
[compiled launcher](../guides/operating.md#check-the-compiled-core), and takes the time of the second row.
"""
    return reflow(text) + "\n"
