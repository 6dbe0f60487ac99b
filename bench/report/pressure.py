"""Renders a section of docs/results/performance.md: what fails under pressure, beside a bridge."""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from ..harness.paths import PERFORMANCE
from ..harness.record import Run
from ..harness.stats import MISSING, Results
from .tables import figure, gaps, made, reflow, table

NAME = "pressure"
BRIDGE, ONE_HOST, TWO_HOSTS, SECURE = NETWORKS = "bridge", "one-host", "two-hosts", "secure"
FAILURES = "failures"
BYSTANDER = "failures of the bystander"
AFTERWARDS = "failures afterwards"
MEMORY = "memory"

PAUSE_SECONDS = 3
STOP_SECONDS = 30
SICK_SECONDS = 8
REPLY_SECONDS = 6
RECOVERY_SECONDS = 5
ROUND_TRIP_MS = 20


class Row(NamedTuple):
    """A situation's title, and the number of attempts that one client program makes."""

    title: str
    attempts: int


ROWS = {
    "paused": Row(f"clients of a Redis that pauses for {PAUSE_SECONDS} s", 1000),
    "reconnect": Row("clients that reconnect to Redis at once", 5000),
    "stopped": Row(f"clients of an nginx that is stopped for {STOP_SECONDS} s", 1000),
    "refusing": Row(f"curls, while one of two instances refuses after {ROUND_TRIP_MS} ms", 20),
    "silent": Row("curls, while one of two instances is silent", 20),
    "kept": Row(f"requests through Caddy, {SICK_SECONDS} s after its instance fell sick", 200),
    "lookups": Row("parallel lookups by glibc at a resolver that takes 1 s", 2000),
    "burst": Row("datagrams at once to a service", 3000),
    "outside-burst": Row("datagrams at once to the outside", 3000),
    "fragments": Row("datagrams of 1,400 bytes, where fragments are dropped", 100),
    "udp-clients": Row(f"clients of a UDP server that replies after {REPLY_SECONDS} s", 5000),
    "poller": Row(f"outside targets of a UDP poller, which reply after {REPLY_SECONDS} s", 5000),
}


def files(run: Run) -> dict[str, str]:
    """Return the section, by file name."""
    text = f"""
## Under pressure

This section counts failures on a Linux bridge and under AppSwitch. A number is bold if it exceeds the bridge's. Some
cases need two hosts.

{made(run, "make bench WHAT=pressure", 1)}

{_failures(run, FAILURES)}

The servers have their default backlogs. The benchmark's own clients never retry, and wait 90 s for a reply over TCP and
30 s over UDP. Under AppSwitch, Caddy's instances have `--health-cut`.

At ten times these loads (`BENCH_ARGS="--scale 10"`), most of the 50,000 clients fail on the bridge too, because Redis
admits only 10,000. Under AppSwitch, they can also exceed the room for waiting clients in a worker, or the source ports
of their host. The relay needs about half a minute for the 40,000 queries of the 20,000 lookups, and lets glibc wait
that long. A few that start before it has noticed the burst may still time out. [Limits](../reference/limits.md) has the
details.

{_overload(run) if run.settings.scale > 1 else ""}

{gaps(run.results)}
"""
    return {PERFORMANCE: reflow(text) + "\n"}


def _overload(run: Run) -> str:
    return f"""
During the load, a bystander on the clients' host looks up its own TCP and UDP servers, and asks them:

{_failures(run, BYSTANDER)}

The same servers get one program's load again {RECOVERY_SECONDS} s later, and are not stopped this time:

{_failures(run, AFTERWARDS)}

This is the memory (PSS) of the largest switch before the load, at its peak, and {RECOVERY_SECONDS} s afterwards:

{_table(run, "MiB", partial(_memory, run.results))}
"""


def _failures(run: Run, cell: str) -> str:
    def count(case: str, network: str) -> str:
        found = run.results.get(case, cell, network)
        if found is MISSING:
            return "-"
        on_bridge = run.results.median(case, cell, BRIDGE)
        text = figure(found.median, 0)
        return f"**{text}**" if on_bridge is not None and (found.median or 0) > on_bridge else text

    return _table(run, cell, count)


def _memory(results: Results, case: str, network: str) -> str:
    samples = results.get(case, MEMORY, network).samples
    return " / ".join(figure(size, 0) for size in (samples[0], max(samples), samples[-1])) if samples else "-"


def _table(run: Run, heading: str, cell: Callable[[str, str], str]) -> str:
    rows = (
        [f"{row.attempts * run.settings.scale:,} {row.title}", *(cell(case, network) for network in NETWORKS)]
        for case, row in ROWS.items()
        if run.results.has(case)
    )
    return table([heading, *(network.replace("-", " ") for network in NETWORKS)], rows)
