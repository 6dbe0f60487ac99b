"""Renders docs/results/scale.md: large simulated clusters, compared with Serf's published formulas."""

from __future__ import annotations

import math
import statistics
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from .tables import duration, figure, machine, reflow, table

Figures = dict[str, Any]
SHARES = (0.5, 0.9, 0.99, 0.9999)
"""Propagation times are reported for these fractions of the hosts."""
_ROUND, _FANOUT = 0.2, 3
_PERIOD, _SUSPICION_MULT = 1.0, 4


@dataclass
class Run:
    """A simulation run: its date, its machine, and the (scene, arguments, figures) of each cell."""

    date: str
    machine: dict[str, str]
    cells: list[tuple[str, Figures, Figures]] = field(default_factory=list)
    seconds: float = 0.0

    def all(self, scene: str, **wanted: object) -> list[tuple[Figures, Figures]]:
        """Return (arguments, figures) of a scene's cells that match `wanted`, smallest cluster first."""
        found = [
            (arguments, figures)
            for name, arguments, figures in self.cells
            if name == scene and all(arguments.get(key, False) == value for key, value in wanted.items())
        ]
        return sorted(found, key=lambda item: (item[0]["size"], item[0].get("loss", 0)))


def serf(size: int, loss: float, part: float) -> float:
    """Return the seconds until the fraction `part` of the hosts has an update, by Serf's convergence simulator."""
    c = _FANOUT / size * (1 - loss) * 0.5
    rounds = 1
    while 1 / (1 + (size + 1) * math.exp(-c * size * rounds)) < part:
        rounds += 1
    return rounds * _ROUND


def suspicion(size: int) -> float:
    """Return Serf's minimum suspicion timeout in seconds, after which it declares a host failed."""
    return _SUSPICION_MULT * max(1.0, math.log10(size)) * _PERIOD


def columns(times: Sequence[Sequence[float | None]]) -> list[list[float]]:
    """Return a list of times for each entry of SHARES, with `inf` where that fraction was never reached."""
    return [[math.inf if time is None else time for time in column] for column in zip(*times, strict=True)]


def percent(loss: float) -> str:
    return f"{loss:.0%}".replace("%", " %")


def markdown(run: Run) -> str:
    """Return the whole page."""
    sizes = sorted({arguments["size"] for arguments, _ in run.all("rows")})
    losses = sorted({arguments["loss"] for arguments, _ in run.all("rows")})
    lost = f"{percent(losses[-1])} of datagrams lost"
    head = [f"{size:,} hosts" for size in sizes]

    def row(label: str, scene: str, value: Callable[[Figures], float], digits: int, **of: object) -> list[str]:
        return [label, *(figure(value(figures), digits) for _, figures in run.all(scene, **of))]

    def known(share: int) -> Callable[[Figures], float]:
        return lambda figures: statistics.fmean(columns(figures["times"])[share])

    def octets(figures: Figures) -> float:
        return float(figures["datagram_octets"] + figures["stream_octets"])

    slowest = f"99.99 %, {percent(losses[0])} lost, slowest change"
    propagation = [
        row("half of the hosts", "rows", known(0), 2, loss=losses[0]),
        *(row(f"99.99 %, {percent(loss)} of datagrams lost", "rows", known(-1), 2, loss=loss) for loss in losses),
        row(slowest, "rows", lambda f: max(columns(f["times"])[-1]), 2, loss=losses[0]),
        *(
            [f"Serf: 99.99 %, {percent(loss)} lost", *(figure(serf(size, loss, SHARES[-1]), 2) for size in sizes)]
            for loss in losses
        ),
    ]
    deaths = [
        row("until one host suspects it", "detection", lambda f: statistics.fmean(f["took"]), 1, loss=losses[0]),
        row(f"… {lost}", "detection", lambda f: statistics.fmean(f["took"]), 1, loss=losses[-1]),
        row("until all mark it as failed, max", "everybody", lambda f: max(f["whole"]), 1),
        ["Serf: suspected for at least", *(figure(suspicion(size), 1) for size in sizes)],
    ]
    costs = [
        row("at rest, bytes/s", "idle", octets, 0, whole=False),
        row("… if it sent whole states, as Serf does", "idle", octets, 0, whole=True),
        row("10 changes a second, kB/s", "load", lambda f: octets(f) / 1000, 1),
        row("… processor time, % of a core", "load", lambda f: 100 * f["cpu"], 1),
        row("to let a host join, kB", "joining", lambda f: f["seed"] / 1000, 1),
    ]
    lossy = sum(figures["false"] for _, figures in run.all("lossy", loss=losses[-1]))
    slow = sum(figures["false"] for _, figures in run.all("slow"))
    return (
        reflow(f"""
# Scale: up to {sizes[-1]:,} hosts, simulated

The time that changes take to reach all hosts of a large cluster, and the cost to each host. The gossip protocol and the
service table are the product's code. The network and the clock are simulated, and a datagram takes 0.2 to 2 ms. The
rows for *Serf* are computed from its published formulas.

`make sim` writes this page{duration(run.seconds)}, and saves all results in `build/bench/scale.json`.
All randomness is seeded, so
another run gives the same figures, except for processor time. Simulated on {run.date}: {machine(run.machine)}.

![Time until all know, and bytes per host, by the number of hosts](scale.svg)

## Propagation of a new service

{table(["mean seconds until it reaches", *head], propagation)}

## Failure detection

{table(["seconds after a host fails", *head], deaths)}

The suspicion timeout grows with the cluster. Until it expires, connections fail over to the next instance.
Healthy hosts marked as failed: {lossy} of 100 while {percent(losses[-1])} of datagrams were lost; {slow} of 50 while
every tenth host received everything up to 30 s late, or was paused for up to 16 s.

## Cost to each host

{table(["", *head], costs)}

Bytes are those that a host sends. The cluster with changes has 10,000 services in total.

## What is not simulated

- The kernel, its buffers, bandwidth, writes to the table, and the time that Python takes.
- From 1,000 hosts on, the comparisons of tables that would repair lost updates sooner.
- Thousands of hosts that join at once.
""")
        + "\n"
    )
