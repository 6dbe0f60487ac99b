"""Renders the section of docs/results/workload-benchmarks.md on busy servers."""

from __future__ import annotations

from collections.abc import Sequence

from ..harness.record import Run
from ..harness.stats import Figure, Results, ratio
from ..host import web
from .beside_pasta import CASE, FILE, USER, beside_bridge, entry, failures, networks_of, rates
from .tables import figure, gaps, made, reflow, spread, table

NAME = "busy-benchmarks"
LISTING = "epoll listing"
PROXIES = "proxy-outside", "proxy-cluster"
IDLE_COUNT = 5000

#: The titles of the cases that are measured without and with idle descriptors.
_PAIRS = {
    "proxy-outside": "nginx as a proxy to the outside",
    "proxy-cluster": "nginx as a proxy to another host",
    "go": "Go within a host",
    "go-outside": "Go to the outside",
}
#: The rows of each case.
ROWS = {case: (title, f"{title}, {IDLE_COUNT:,} idle") for case, title in _PAIRS.items()} | {
    "kernel-server": ("nginx within a host", "nginx within a host, kernel server"),
}


def files(run: Run) -> dict[str, str]:
    """Return the section, by file name. It shows the rows and networks that the run included."""
    results = run.results
    text = f"""
## Busy servers

This section measures servers
with thousands of idle connections, and a server that alone has the
[kernel generator](../reference/generators.md#the-kernel-generator). *Root* is root's switch. *User* is
an ordinary user's switch with that user's programs, which get Unix pairs on new kernels.
*Pasta* is the network of rootless Podman.

{made(run, "make bench WHAT=busy", NAME)}

{beside_bridge(results)}

{_within_cases(results, f"rate with {IDLE_COUNT:,} idle ÷ without", list(_PAIRS))}

{_within_cases(results, "rate of a kernel server ÷ a default one's", ["kernel-server"])}

{rates(results, "requests a second")}

{_bound(results)}

### Method for busy servers

The hosts, the bridge and the outside are those of the [workloads](#method). Rates are divided
within each round. With pasta, the client and the servers each have a namespace, and the servers' ports are published on
the host. Pasta keeps root's user ID there, because some machines let only root open a TUN device.

- **The proxy** (`proxy-outside`, `proxy-cluster`) has one worker, and opens a connection to another nginx for each
  request. wrk keeps {web.CONNECTIONS} connections to it, and the idle clients send nothing. The other host has a second
  switch. For the bridge and pasta, it is the same as the outside.
- **Go** (`go`, `go-outside`) connects to nginx for each request. Its default would keep a share of the connections that
  varies from run to run. The idle descriptors are pipes in its epoll.
- **The kernel server** (`kernel-server`) needs root. wrk has the default generator, and connects for each request. On
  the bridge and with pasta, both servers are alike, so their ratio shows the noise.

{failures(results)}

To repeat one comparison without writing this section:
`make bench WHAT=busy BENCH_ARGS="--only go --networks bridge,user --rounds 3"`.

{gaps(results)}
"""
    return {FILE: reflow(text) + "\n"}


def _within_cases(results: Results, title: str, cases: Sequence[str]) -> str:
    """Return a table that divides the second row of each case by its first, round by round."""

    def divide(case: str, network: str) -> str:
        first, second = (results.get(CASE, row, network).samples for row in ROWS[case])
        ratios = Figure(tuple(above / below for above, below in zip(second, first, strict=False)))
        return entry(results, ROWS[case][0], network, ratios)

    networks = networks_of(results)
    included = [case for case in cases if ROWS[case][0] in results.cells(CASE)]
    rows = [[ROWS[case][0], *(divide(case, each) for each in networks)] for case in included]
    return table([title, *networks], rows) if rows else ""


def _bound(results: Results) -> str:
    """Return the subsection that compares the rate of a user's busy proxy with the rate of listings of its epoll."""
    rows = []
    for case in results.cells(LISTING):
        _, row = ROWS[case]
        listing = results.get(LISTING, case, "")
        limit = ratio(1000, listing.median)
        rate = results.median(CASE, row, USER)
        rows.append([row, spread(listing), figure(limit, 0), figure(rate, 0), figure(ratio(rate, limit), 2)])
    if not rows:
        return ""
    return f"""
### What bounds a busy proxy without root

nginx adds a socket to its epoll before it connects it. To move that registration, an ordinary user's switch must read
the kernel's [list of the whole epoll](performance.md#without-root), so the proxy cannot connect more often than the
kernel writes that list. The *listing* is timed without a switch, right after the proxy's rounds, for an epoll with
{IDLE_COUNT:,} sockets.

{table(["", "one listing, ms", "listings a second", "user's requests a second", "requests ÷ listings"], rows)}
"""
