"""Helpers for the benchmarks' charts: matplotlib figures, grouped bars, and reproducible SVG."""

import io
from collections.abc import Mapping
from typing import TYPE_CHECKING

from ..harness import stats
from ..harness.stats import Results, ratio

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

# Okabe and Ito's palette, which colour-blind readers can tell apart.
GREY, SKY, BLUE, GREEN, ORANGE = "#999999", "#56b4e9", "#0072b2", "#009e73", "#d55e00"


def figure(title: str, rows: int, columns: int) -> Figure:
    from matplotlib.figure import Figure  # imported late, to keep the process small while it measures

    chart = Figure(figsize=(9.6, 0.6 + 3.4 * rows), layout="constrained")
    chart.suptitle(title, fontweight="bold")
    for axes in chart.subplots(rows, columns, squeeze=False).flat:
        axes.spines[["top", "right"]].set_visible(False)
        axes.grid(axis="y", color="#e4e4e4")
        axes.set_axisbelow(True)
    return chart


def bars(axes: Axes, results: Results, case: str, cells: Mapping[str, str], colours: Mapping[str, str]) -> None:
    """Draw medians and ranges. `cells` maps labels to cells; `colours` has the bridge first and AppSwitch last."""
    width, (bridge, *_, appswitch) = 0.8 / len(colours), colours
    for position, (variant, colour) in enumerate(colours.items()):
        label = variant
        for index, cell in enumerate(cells.values()):
            x, result = index - 0.4 + width * (position + 0.5), results.get(case, cell, variant)
            if result.median is None:
                axes.text(x, 0, " not measured", rotation=90, ha="center", va="bottom", style="italic", size=8)
                continue
            spread = [[result.median - min(result.samples)], [max(result.samples) - result.median]]
            bar = axes.bar(x, result.median, 0.9 * width, yerr=spread, color=colour, label=label, error_kw={"lw": 0.8})
            axes.bar_label(bar, [_format_number(result.median)], size=9, padding=2)
            label = ""

    def caption(label: str, cell: str) -> str:
        factor = ratio(results.median(case, cell, appswitch), results.median(case, cell, bridge))
        return label if factor is None else f"{label}\n{_format_number(factor)} \N{MULTIPLICATION SIGN} bridge"

    axes.set_xticks(range(len(cells)), [caption(*item) for item in cells.items()])
    axes.set_xlim(-0.5, len(cells) - 0.5)
    axes.margins(y=0.2)
    legend(axes)


def ratios(
    title: str, rows: Mapping[str, Mapping[str, stats.Figure]], colours: Mapping[str, str], reference: str
) -> Figure:
    """Draw each row's ratios, by variant, as bars that start at 1. The scale is logarithmic, so 0.5 mirrors 2."""
    from matplotlib.figure import Figure

    chart = Figure(figsize=(9.6, 1.4 + 0.2 * len(colours) * len(rows)), layout="constrained")
    chart.suptitle(title, fontweight="bold")
    axes, height = chart.subplots(), 0.8 / len(colours)
    axes.axvline(1, color="black", lw=1, label=reference)
    for position, (variant, colour) in enumerate(colours.items()):
        label = variant
        for index, row in enumerate(rows.values()):
            y, result = index - 0.4 + height * (position + 0.5), row[variant]
            if result.median is None:
                axes.text(1, y, " not measured", va="center", style="italic", size=8)
                continue
            lowest, highest = min(result.samples), max(result.samples)
            axes.barh(y, result.median - 1, 0.9 * height, left=1, color=colour, label=label)
            axes.plot([lowest, highest], [y, y], color="black", lw=0.8)
            x, side, offset = (lowest, "right", -4) if result.median < 1 else (highest, "left", 4)
            text = f"{result.median:.2f}"
            axes.annotate(text, (x, y), (offset, 0), textcoords="offset points", ha=side, va="center", size=9)
            label = ""
    samples = [1.0, *(sample for row in rows.values() for result in row.values() for sample in result.samples)]
    ticks = [0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10, 20]
    axes.set_xscale("log")
    axes.set_xticks(ticks, [f"{tick:g}" for tick in ticks])
    axes.minorticks_off()
    axes.set_yticks(range(len(rows)), list(rows))
    axes.set(xlim=(min(samples) / 1.4, max(samples) * 1.4), ylim=(len(rows) - 0.4, -0.6), axisbelow=True)
    axes.spines[["top", "right"]].set_visible(False)
    axes.grid(axis="x", color="#e4e4e4")
    chart.legend(loc="outside lower center", ncols=len(colours) + 1, frameon=False)
    return chart


def legend(axes: Axes) -> None:
    if axes.get_legend_handles_labels()[1]:
        axes.legend(frameon=False)


def _format_number(value: float) -> str:
    """Format a value with two or three significant figures."""
    return f"{value:.{0 if value >= 9.95 else 1 if value >= 0.995 else 2}f}"


def to_svg(chart: Figure) -> str:
    """Render a figure as SVG. Text stays text, and the same figure always gives the same bytes."""
    from matplotlib import rc_context

    out = io.StringIO()
    with rc_context({"svg.fonttype": "none", "svg.hashsalt": "appswitch"}):
        chart.savefig(out, format="svg", metadata={"Date": None, "Title": chart.texts[0].get_text()})
    return out.getvalue()
