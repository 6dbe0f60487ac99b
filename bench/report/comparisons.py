"""Renders the figures of `--compare`, which are printed and belong to no page."""

from ..harness.cpu import idle_case
from ..harness.stats import Results
from ..harness.variants import network_of
from . import commands
from .tables import figure, spread, table
from .workloads import SWITCH_TIME

_BRIDGE = "bridge"


def markdown(results: Results) -> str:
    """Return the tables of the comparisons' rates and of their switches' time, or "" if the run had no comparison."""
    return "\n\n".join(filter(None, (_rates(results), _switch_times(results), _commands(results))))


def _commands(results: Results) -> str:
    """Return a table with the figures of commands, beside those of each comparison."""
    rows = [
        [case, cell, variant, *(spread(results.get(case, cell, each)) for each in (network_of(variant), variant))]
        for case, cell, variant in results.figures
        if case in commands.COMPARED and variant != network_of(variant)
    ]
    return table(["case", "not published", "variant", "current", "variant's"], rows) if rows else ""


def _switch_times(results: Results) -> str:
    """Return a table with the switch's time for each request of a workload, beside that of each comparison."""
    rows = []
    for case, cell, variant in results.figures:
        if case == SWITCH_TIME and variant != (current := network_of(variant)):
            times = (figure(results.median(case, cell, each), 0) for each in (current, variant))
            rows.append([cell, variant, *times, spread(results.ratios(case, cell, current, variant), 2)])
    return table(["switch's time", "variant", "current, µs", "variant, µs", "current ÷ variant"], rows) if rows else ""


def _rates(results: Results) -> str:
    """Return a table with a row for each rate of a comparison, or "" if the run had none."""
    has_bridge = any(variant == _BRIDGE for _, _, variant in results.figures)
    rows = []
    for case, cell, variant in results.figures:
        current = network_of(variant)
        is_rate = results.has(idle_case(case))
        if variant != current and is_rate:
            pairs = [(current, variant), *([(variant, _BRIDGE), (current, _BRIDGE)] if has_bridge else [])]
            rows.append([cell, variant, *(spread(results.ratios(case, cell, *pair), 2) for pair in pairs)])
    beside_bridge = ["variant ÷ bridge", "current ÷ bridge"] if has_bridge else []
    return table(["not published", "variant", "current ÷ variant", *beside_bridge], rows) if rows else ""
