"""Renders the figures of `--compare`, which are printed and belong to no page."""

from __future__ import annotations

from ..harness.cpu import idle_case
from ..harness.stats import Results
from ..harness.variants import network_of
from .tables import spread, table

_BRIDGE = "bridge"


def markdown(results: Results) -> str:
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
