"""Renders a section of docs/results/cluster-benchmarks.md: what ordinary events cost a cluster of many hosts."""

from __future__ import annotations

from ..harness.lab import Settings
from ..harness.record import Run
from ..harness.stats import ratio
from .tables import figure, gaps, made, reflow, spread, table

NAME = "fleet"
FILE = "cluster-benchmarks.md"
RELEASE, CURRENT = VERSIONS = "0.5.0", "current"
#: The names of the rows. Those of `REFUSALS` are also commands of programs/fleet.py.
CONNECTS, DATAGRAMS, SOCKETS = REFUSALS = "connects", "datagrams", "sockets"
IDLE, UNNAMED, FEW, MANY = "idle", "unnamed", "few instances", "many instances"
SECURE, ONE_NAME, IDLE_ROUTER = "secure member", "one name", "idle router"

ATTEMPTS, ATTEMPT_SECONDS = 1000, 10
RUNS = 100
LOOKUPS = 200


def instance_counts(settings: Settings) -> dict[str, int]:
    return {FEW: max(1, settings.hosts // 4), MANY: settings.hosts}


def secure_window(settings: Settings) -> float:
    """Return the seconds during which a secure cluster's traffic is counted."""
    return 6 * settings.idle_s


def name_hosts(settings: Settings) -> int:
    """Return the number of synthetic hosts that share one name."""
    return 25 * settings.hosts


def router_members(settings: Settings) -> int:
    """Return the number of synthetic members that the idle router has."""
    return 100 * settings.hosts


def files(run: Run) -> dict[str, str]:
    """Return the section, by file name."""
    results = run.results
    settings = run.settings
    few, many = instance_counts(settings).values()

    def row(label: str, name: str, digits: int) -> list[str]:
        figures = (results.get(NAME, name, version) for version in VERSIONS)
        return [label, *(spread(one, digits) if one.samples[1:] else figure(one.median, digits) for one in figures)]

    packets = [
        row(f"{ATTEMPTS:,} refused connects", CONNECTS, 0),
        row(f"{ATTEMPTS:,} datagrams from one socket", DATAGRAMS, 0),
        row(f"{ATTEMPTS:,} datagrams, each from a new socket", SOCKETS, 0),
        row(f"each of {RUNS} unnamed `run`s in a row", UNNAMED, 0),
        row("one idle second", IDLE, 0),
    ]
    growth = (ratio(results.median(NAME, MANY, version), results.median(NAME, FEW, version)) for version in VERSIONS)
    lookups = [
        row(f"{few} (ms)", FEW, 2),
        row(f"{many} (ms)", MANY, 2),
        [f"{many} ÷ {few}", *(figure(each, 1) for each in growth)],
    ]
    synthetic = [
        row(f"writing one name of {name_hosts(settings):,} hosts (s)", ONE_NAME, 2),
        row(f"an idle router with {router_members(settings):,} members (% of a core)", IDLE_ROUTER, 1),
    ]
    method = f"Lookups are measured for {settings.rounds} rounds, and everything else once."
    text = f"""
## A large cluster

This section measures what ordinary events cost a cluster of {settings.hosts} real switches, beside release {RELEASE}.
The hosts are network namespaces on one bridge. Each version has its own clusters, which run one at a time.
[Scale](scale.md) simulates larger ones.

{made(run, "make bench WHAT=fleet", NAME, method)}

For a shorter run, add `BENCH_ARGS="--hosts 8 --networks {CURRENT}"`.

### Packets between hosts

One name runs on every host of an unencrypted cluster. A client of that name tries a
[closed port](../reference/clusters.md#closed-ports) of localhost, evenly over {ATTEMPT_SECONDS} s, or for longer
if the refusals are too slow for that. The unnamed programs are `true`.

The bridge counts the packets of all hosts, until a few seconds after the last attempt. The idle traffic of the last row
is measured beforehand for {settings.idle_s:g} s, and subtracted. It varies, so a total can be off by a few hundred.

{table(["packets for", *VERSIONS], packets)}

### Listing a name's instances

A client calls `getaddrinfo()` for `instances.NAME` {LOOKUPS} times in each round, and checks the number of addresses.
The figures are the processor time of its host's relay for one call. A long answer does not fit into a datagram, so the
client asks again over TCP. All answers come from the relay's cache, and most of the difference between the rows is the
cost of that connection.

{table(["instances", *VERSIONS], lookups)}

### An idle secure cluster

Once all tunnels are up, the bridge counts the hosts' bytes for {secure_window(settings):g} s, with all headers.
About half of them are the [probe](../reference/clusters.md#when-a-tunnel-is-down) that each host sends through
one tunnel every second. It fills a packet of the smallest MTU that a tunnel must carry, so that it also notices a path
that passes only tiny packets.

{table(["kB/s", *VERSIONS], [row("sent by the average member", SECURE, 1)])}

### Synthetic hosts

Here only one switch is real, and one process plays the other members. The first row is the router's processor time
for receiving and writing the rows of hosts that all serve one name.

{table(["cost", *VERSIONS], synthetic)}

{gaps(results)}
"""
    return {FILE: reflow(text) + "\n"}
