"""Renders the tables that the sections on busy servers and on UDP and DNS share."""

from __future__ import annotations

from ..harness.stats import MISSING, Figure, Results
from .tables import spread, table

FILE = "workload-benchmarks.md"
CASE = "busy"
#: The case that has a sample for each run that failed and was repeated.
FAILED = "failed runs"
ATTEMPTS = 3
BRIDGE, ROOT, USER, PASTA = NETWORKS = "bridge", "root", "user", "pasta"
SWITCHES = ROOT, USER


def networks_of(results: Results) -> list[str]:
    """Return the networks that the run included, in the order of the columns."""
    return [network for network in NETWORKS if network in results.variants(CASE)]


def entry(results: Results, row: str, network: str, value: Figure, digits: int = 2) -> str:
    """Format a value, or return "" if the network takes no part in this row."""
    return "" if results.get(CASE, row, network) is MISSING else spread(value, digits)


def rates(results: Results, unit: str) -> str:
    """Return the table of all rates."""
    networks = networks_of(results)
    rows = [
        [row, *(entry(results, row, each, results.get(CASE, row, each), 0) for each in networks)]
        for row in results.cells(CASE)
    ]
    return table([unit, *networks], rows)


def beside_bridge(results: Results) -> str:
    """Return the table of ratios to the bridge, or "" if the run has none."""
    networks = networks_of(results)
    others = [network for network in networks if network != BRIDGE]
    if BRIDGE not in networks or not others:
        return ""
    rows = [
        [row, *(entry(results, row, each, results.ratios(CASE, row, each, BRIDGE)) for each in others)]
        for row in results.cells(CASE)
    ]
    return table(["rate ÷ the bridge's", *others], rows)


def failures(results: Results) -> str:
    """Return a paragraph on the runs that failed and were repeated, or "" if there were none."""
    counts = [
        f"{len(figure.samples)} for *{network}* in *{row}*"
        for (case, row, network), figure in results.figures.items()
        if case == FAILED
    ]
    if not counts:
        return ""
    return f"A run has {ATTEMPTS} attempts on every network. Some failed and were repeated: {'; '.join(counts)}."
