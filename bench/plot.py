"""Draws docs/benchmarks.svg: the throughput for each write size, as grouped bars. Pure."""

from __future__ import annotations

from . import charts
from . import throughput as t
from .stats import Results

COLOURS = {t.BRIDGE: charts.GREY, t.LOOPBACK: charts.SKY, t.APPSWITCH: charts.ORANGE}
PANELS = {t.FREE: "Client and server placed by the scheduler", t.PINNED: "Client and server on one core"}


def svg(results: Results) -> str:
    figure = charts.figure("iperf 2 on one host, by write size (median, lowest to highest run)", 2, 1, sharey=True)
    for axes, (placement, title) in zip(figure.axes, PANELS.items(), strict=True):
        charts.bars(axes, results, t.CASE, {size: t.cell_name(size, placement) for size in t.SIZES}, COLOURS)
        axes.set(title=title, ylabel="Gbit/s")
    return charts.to_svg(figure)
