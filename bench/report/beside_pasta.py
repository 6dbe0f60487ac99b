"""Renders the table and the note that the sections on busy servers and on UDP and DNS share."""

from ..harness.stats import MISSING, Results
from .tables import spread, table

CASE = "busy"
#: The case that has a sample for each run that failed and was repeated.
FAILED = "failed runs"
ATTEMPTS = 3
BRIDGE, ROOT, USER, PASTA = NETWORKS = "bridge", "root", "user", "pasta"
SWITCHES = ROOT, USER


def networks_of(results: Results) -> list[str]:
    """Return the networks that the run included, in the order of the columns."""
    return [network for network in NETWORKS if network in results.variants(CASE)]


def rates(results: Results, unit: str) -> str:
    """Return the bridge's rates and the other networks' ratios to them, or plain rates if the run has no bridge."""
    networks = networks_of(results)
    divided = [network for network in networks if network != BRIDGE and BRIDGE in networks]

    def entry(row: str, network: str) -> str:
        if (rate := results.get(CASE, row, network)) is MISSING:
            return ""
        return spread(results.ratios(CASE, row, network, BRIDGE), 2) if network in divided else spread(rate, 0)

    titles = [f"{network} ÷ {BRIDGE}" if network in divided else network for network in networks]
    return table([unit, *titles], [[row, *(entry(row, each) for each in networks)] for row in results.cells(CASE)])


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
