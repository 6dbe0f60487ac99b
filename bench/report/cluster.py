"""Renders the section of docs/results/performance.md on connections between hosts and the spread of changes."""

from ..harness.lab import Lab
from ..harness.record import Run
from ..harness.stats import Results, quantile, ratio
from . import delay
from .tables import beside, figure, gaps, made, reflow, spread, table

NATIVE, OWN = "native", Lab.APPSWITCH
PLACEMENTS = ("one core", "unpinned")
NEW, KEPT = "nginx, new connection for each", "nginx, keep-alive"
_COMPARED = (NATIVE, OWN, "÷ native", Lab.NO_CORE)
ROWS = {
    ("transaction", "blocking server"): "connect, 1 byte each way, close, µs",
    ("transaction", "polling server"): "the same with a polling server, µs",
    ("exchange", "1 byte each way"): "1 byte each way, once connected, µs",
    ("throughput", "128 KiB"): "Gbit/s with writes of 128 KiB",
}
"""The label of each table row, by case and cell."""


def markdown(run: Run) -> str:
    """Return the section."""
    head = f"""
## Five hosts

{made(run, "make bench WHAT=cluster")}
"""
    sections = {
        "transaction": _connections,
        "busy": _busy,
        delay.CASE: delay.section,
        "propagation": _propagation,
        "idle": _idle,
    }
    parts = [section(run.results) for case, section in sections.items() if run.results.has(case)]
    return reflow("\n\n".join([head, *parts, gaps(run.results)])) + "\n"


def _compared(results: Results, case: str, cell: str) -> list[str]:
    native, own = (results.get(case, cell, variant) for variant in (NATIVE, OWN))
    without = beside(results.median(case, cell, Lab.NO_CORE), native.median)
    return [spread(native), spread(own), figure(ratio(own.median, native.median)), without]


def _busy(results: Results) -> str:
    rows = [[cell, *_compared(results, "busy", cell)] for cell in (NEW, KEPT)]
    return f"""
### Busy hosts

{table(["requests/s, at the same time", *_COMPARED], rows)}

Two wrk clients and redis-benchmark load another host at the same time, and keep all processors busy.
"""


def _connections(results: Results) -> str:
    rows = []
    for placement in PLACEMENTS:
        for (case, what), label in ROWS.items():
            rows.append([f"{label}; {placement}", *_compared(results, case, f"{what}, {placement}")])
    return f"""
### Connections between hosts

{table(["", *_COMPARED], rows)}

The switch adds no round trip to a connect, and is not in the data path afterwards.
"""


def _propagation(results: Results) -> str:
    rows = []
    for cell in ("new listener", "closed listener", "killed program"):
        samples = results.get("propagation", cell, OWN).samples
        shown = [figure(quantile(samples, share) if samples else None) for share in (0.5, 1.0)]
        rows.append([cell, *shown, str(len(samples))])
    return f"""
### Propagation of changes

{table(["ms until all five hosts have it", "median", "maximum", "samples"], rows)}
"""


def _idle(results: Results) -> str:
    cpu, sent = (results.get("idle", cell, OWN) for cell in ("CPU", "sent"))
    return f"""
### An idle cluster

Each host uses {spread(cpu, 1)} ms of processor time a second, and sends {spread(sent, 0)} bytes a second.
"""
