"""Renders docs/results/scale.md: large simulated clusters, compared with Serf's published formulas."""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from appswitch.cluster.gossip.settings import GossipLimits
from appswitch.cluster.replica import MAX_ROWS

from .tables import duration, figure, machine, reflow, table, version

Figures = dict[str, Any]
SHARES = (0.5, 0.9, 0.99, 1.0)
"""Propagation times are recorded for these fractions of the hosts."""
SERF_SHARE = 0.9999
"""Serf's formula never reaches all hosts, and its simulator stops at this fraction."""
MISSED_FOR = 2.0
"""The seconds for which a host that is made to miss a change loses all broadcasts. By then, nobody repeats it."""
#: The rows of a real host without programs and its bytes in the state for a join, and what a named server adds to them.
_HOST_ROWS, _HOST_BYTES, _SERVER_ROWS, _SERVER_BYTES = 4, 610, 3, 210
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


def percentile(values: Sequence[float], part: float) -> float:
    """Return the smallest of the values that at least the fraction `part` of them do not exceed."""
    return sorted(values)[math.ceil(part * len(values)) - 1]


def until_all(figures: Figures) -> list[float]:
    """Return the seconds that each change took to reach every host."""
    return [times[-1] for times in figures["times"]]


def finite(value: float, digits: int) -> str:
    """Format a result. Raises ValueError if it is infinite or not a number."""
    if not math.isfinite(value):
        raise ValueError(f"the simulation has a result of {value}")
    return figure(value, digits)


def percent(loss: float) -> str:
    return f"{loss:.0%}".replace("%", " %")


def markdown(run: Run) -> str:
    """Return the whole page."""
    sizes = sorted({arguments["size"] for arguments, _ in run.all("rows")})
    losses = sorted({arguments["loss"] for arguments, _ in run.all("rows")})
    head = [f"{size:,} hosts" for size in sizes]

    def row(label: str, scene: str, value: Callable[[Figures], float], digits: int, **of: object) -> list[str]:
        return [label, *(finite(value(figures), digits) for _, figures in run.all(scene, **of))]

    def distribution(
        prefix: str, scene: str, samples: Callable[[Figures], list[float]], digits: int, **of: object
    ) -> list[list[str]]:
        return [
            row(f"{prefix}median", scene, lambda f: percentile(samples(f), 0.5), digits, **of),
            row(f"{prefix}maximum", scene, lambda f: max(samples(f)), digits, **of),
        ]

    def took(figures: Figures) -> list[float]:
        return list(figures["took"])

    def octets(figures: Figures) -> float:
        return float(figures["datagram_octets"] + figures["stream_octets"])

    propagation = []
    for loss in losses:
        prefix = f"{percent(loss)} loss: "
        propagation += distribution(prefix, "rows", until_all, 2, loss=loss)
    propagation.append(row("number of changes at each loss", "rows", lambda f: len(f["times"]), 0, loss=losses[0]))
    repair = [*distribution("", "missed", took, 1), row("number of misses", "missed", lambda f: len(took(f)), 0)]
    failed = [
        row("maximum, without loss", "everybody", lambda f: max(f["whole"]), 1),
        ["Serf's shortest timeout", *(finite(suspicion(size), 1) for size in sizes)],
        row("number of failures", "everybody", lambda f: len(f["whole"]), 0),
    ]
    costs = [
        row("idle: bytes sent per second", "idle", octets, 0, whole=False),
        row("busy: kB sent per second", "load", lambda f: octets(f) / 1000, 1),
        row("busy: % of a core for gossip", "load", lambda f: 100 * f["cpu"], 1),
        row("kB sent to a host that joins", "joining", lambda f: f["seed"] / 1000, 1),
    ]
    lossy = sum(figures["false"] for _, figures in run.all("lossy", loss=losses[-1]))
    slow = sum(figures["false"] for _, figures in run.all("slow"))
    return (
        reflow(f"""
# Scale: up to {sizes[-1]:,} hosts, simulated

The simulation runs AppSwitch's own code for gossip and for replicating the service table. The network and the clock are
simulated, and a datagram takes 0.2 to 2 ms. For comparison, the plot has the published formula of Serf, HashiCorp's
tool for cluster membership, which gives the time until 99.99 % of the hosts have a change. It also shows what
idle hosts would send if they exchanged their whole state, as Serf does, instead of comparing hashes of it.

Simulated on {run.date} by `make bench WHAT=scale`{duration(run.seconds)}: {version(run.machine)}.
All randomness is seeded, so another run gives the same figures, except for processor time.

{machine(run.machine)}

![The time until all hosts have a change, and the bytes per host, by the number of hosts](scale.svg)

## Propagation of a new service

A random host adds a service. *Loss* is the share of all datagrams that the network drops at random. Large clusters are
slow to simulate, so they have few samples.

{table(["seconds until every host has it", *head], propagation)}

## Repair of a missed change

Gossip leaves a host out now and then. Hosts notice a gap by comparing checksums of their tables, and fetch what is
missing. Here some hosts lose all gossip about a change for its first {MISSED_FOR:.0f} seconds, in a network with
{percent(losses[-1])} loss. The times count from the change itself.

{table(["seconds until the host has it", *head], repair)}

## Failure detection

A host that stops answering has some time to show that it is alive, and that timeout grows with the cluster.
Meanwhile, a connection that gets no answer from the host fails over to the next instance of the service.

{table(["seconds until all mark it as failed", *head], failed)}

The simulation also counts healthy hosts that are wrongly marked as failed. In a cluster of 100 hosts with
{percent(losses[-1])} loss, there were {lossy}. In a cluster of 50 in which every tenth host received everything up to
30 s late, or was paused for up to 16 s, there were {slow} among the other hosts.

## Cost to each host

The *busy* cluster has 10 changes a second among 10,000 services, or among one service per host if that is more. These
figures count only gossip. A member of a secure cluster also probes its tunnels, and
[sends much more](performance.md#a-large-cluster) when it is idle.

{table(["cost to one host", *head], costs)}

{limits()}

## What is not simulated

- The simulation leaves out the kernel and its buffers, limits on bandwidth, and writes to the table on disk.
- Simulated hosts take no time to process a message.
- Real hosts also compare their tables every few minutes, whatever the checksums say. From 1,000 hosts on, only the idle
  cluster does so.
- Hosts join one at a time, never thousands at once.
""")
        + "\n"
    )


def limits() -> str:
    """Return the section on what bounds the size of a cluster."""
    gossip = GossipLimits()
    servers = min(
        (MAX_ROWS / gossip.members - _HOST_ROWS) / _SERVER_ROWS,
        (gossip.stream / gossip.members - _HOST_BYTES) / _SERVER_BYTES,
    )
    return f"""
## What limits the size of a cluster

Every host keeps a full copy of the member list and of the service table, which sets these limits:

- **Members.** A host accepts at most {gossip.members:,} members, including those that failed in the last 24 hours.
- **The state for a join.** A host that joins gets all members and rows in a single message, which may have at most
  {gossip.stream >> 20} MiB. A real host without programs takes about {_HOST_BYTES} bytes of that message, and a
  simulated host takes fewer.
- **Rows.** The service table holds at most {MAX_ROWS:,} rows. A host has about {_HOST_ROWS} rows of its own, and
  {_SERVER_ROWS} more for each named server. With {gossip.members:,} hosts, that leaves room for about {servers:.0f}
  servers on each host.
- **Secure clusters.** A host that starts checks every member's [signature](#signatures). Each host also keeps a
  WireGuard peer for every other host, and goes through the list of its tunnels every second.
"""
