"""Draws docs/results/scale.svg: the propagation time and the bytes per host of simulated clusters, by cluster size."""

from . import charts
from .scale import SERF_SHARE, Run, percent, percentile, serf, until_all

COLOURS = charts.BLUE, charts.GREEN, charts.ORANGE
Line = tuple[str, str, bool, list[tuple[float, float]]]
"""A line's label, its colour, whether it is dashed, and its points."""


def svg(run: Run) -> str:
    """Return the plot, with solid lines for AppSwitch and dashed lines for Serf."""
    time: list[Line] = []
    losses = sorted({arguments["loss"] for arguments, _ in run.all("rows")})
    for colour, loss in zip(COLOURS, losses, strict=False):
        cells = run.all("rows", loss=loss)
        ours = [(a["size"], percentile(until_all(f), 0.5)) for a, f in cells]
        theirs = [(a["size"], serf(a["size"], loss, SERF_SHARE)) for a, _ in cells]
        time.append((f"{percent(loss)} loss", colour, False, ours))
        time.append(("", colour, True, theirs))
    digests, whole = run.all("idle", whole=False), run.all("idle", whole=True)
    octets: list[Line] = [
        ("in datagrams", COLOURS[0], False, [(a["size"], f["datagram_octets"]) for a, f in digests]),
        ("in streams", COLOURS[2], False, [(a["size"], f["stream_octets"]) for a, f in digests]),
        ("", COLOURS[2], True, [(a["size"], f["stream_octets"]) for a, f in whole]),
    ]
    figure = charts.figure("Simulated clusters, by the number of hosts", 1, 2)
    for axes, lines in zip(figure.axes, (time, octets), strict=True):
        for label, colour, dashed, points in lines:
            axes.plot([x for x, _ in points], [y for _, y in points], "--" if dashed else "o-", c=colour, label=label)
        axes.set(xscale="log", xlabel="hosts")
        charts.legend(axes)
    figure.axes[0].set(title="Median seconds until all have a new row\n(dashed: Serf's formula)", ylim=0)
    figure.axes[1].set(title="Bytes per second and host at rest\n(dashed: whole states)", yscale="log")
    return charts.to_svg(figure)
