"""What the plots share: matplotlib figures, grouped bars, and reproducible SVG."""

from __future__ import annotations

import io
from collections.abc import Mapping
from typing import TYPE_CHECKING

from .stats import Results, ratio

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

# Okabe and Ito's palette, which colour-blind readers can tell apart.
GREY, SKY, BLUE, GREEN, ORANGE = "#999999", "#56b4e9", "#0072b2", "#009e73", "#d55e00"


def figure(title: str, rows: int, columns: int, *, sharey: bool = False) -> Figure:
    from matplotlib.figure import Figure  # only now: a benchmark's process should be small while it measures

    made = Figure(figsize=(9.6, 0.6 + 3.4 * rows), layout="constrained")
    made.suptitle(title, fontweight="bold")
    for axes in made.subplots(rows, columns, sharey=sharey, squeeze=False).flat:
        axes.spines[["top", "right"]].set_visible(False)
        axes.grid(axis="y", color="#e4e4e4")
        axes.set_axisbelow(True)
    return made


def bars(axes: Axes, results: Results, case: str, cells: Mapping[str, str], colours: Mapping[str, str]) -> None:
    """Draw medians with their ranges. `cells` is by label; `colours` is by variant, from the bridge to AppSwitch."""
    width, (bridge, *_, ours) = 0.8 / len(colours), colours
    for place, (variant, colour) in enumerate(colours.items()):
        label = variant
        for index, cell in enumerate(cells.values()):
            x, one = index - 0.4 + width * (place + 0.5), results.get(case, cell, variant)
            if one.median is None:
                axes.text(x, 0, " not measured", rotation=90, ha="center", va="bottom", style="italic", size=8)
                continue
            spread = [[one.median - min(one.samples)], [max(one.samples) - one.median]]
            bar = axes.bar(x, one.median, 0.9 * width, yerr=spread, color=colour, label=label, error_kw={"lw": 0.8})
            axes.bar_label(bar, [_number(one.median)], size=9, padding=2)
            label = ""

    def caption(label: str, cell: str) -> str:
        times = ratio(results.median(case, cell, ours), results.median(case, cell, bridge))
        return label if times is None else f"{label}\n{_number(times)} \N{MULTIPLICATION SIGN} bridge"

    axes.set_xticks(range(len(cells)), [caption(*item) for item in cells.items()])
    axes.set_xlim(-0.5, len(cells) - 0.5)
    axes.margins(y=0.2)
    legend(axes)


def legend(axes: Axes) -> None:
    if axes.get_legend_handles_labels()[1]:
        axes.legend(frameon=False)


def _number(value: float) -> str:
    """With two or three significant figures."""
    return f"{value:.{0 if value >= 9.95 else 1 if value >= 0.995 else 2}f}"


def to_svg(made: Figure) -> str:
    """Text stays text, and the same figure gives the same bytes."""
    from matplotlib import rc_context

    out = io.StringIO()
    with rc_context({"svg.fonttype": "none", "svg.hashsalt": "appswitch"}):
        made.savefig(out, format="svg", metadata={"Date": None, "Title": made.texts[0].get_text()})
    return out.getvalue()
