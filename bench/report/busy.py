"""Renders the section of docs/results/workload-benchmarks.md on busy servers and traffic to the outside."""

from __future__ import annotations

from collections.abc import Sequence

from ..harness.record import Run
from ..harness.stats import Figure, Results
from ..host import web
from .tables import gaps, made, reflow, spread, table

NAME, CASE = "busy-benchmarks", "busy"
FILE = "workload-benchmarks.md"
BRIDGE, ROOT, USER, PASTA = NETWORKS = "bridge", "root", "user", "pasta"
IDLE_COUNT = 5000

#: The titles of the cases that are measured without and with idle descriptors.
_PAIRS = {
    "proxy-outside": "nginx as a proxy to the outside",
    "proxy-cluster": "nginx as a proxy to another host",
    "go": "Go within a host",
}
#: The rows of each case.
ROWS = {case: (title, f"{title}, {IDLE_COUNT:,} idle") for case, title in _PAIRS.items()} | {
    "udp": ("UDP download", "UDP upload"),
    "lookup": ("outside lookup", "outside lookup, allow list", "outside lookup, new name"),
}


def files(run: Run) -> dict[str, str]:
    """Return the section, by file name. It shows the rows and networks that the run included."""
    results = run.results
    included = [(row, network) for case, row, network in results.figures if case == CASE]
    rows = [row for each in ROWS.values() for row in each if row in dict(included)]
    networks = [network for network in NETWORKS if any(network == one for _, one in included)]
    rates = [[row, *(spread(results.get(CASE, row, network), 0) for network in networks)] for row in rows]
    text = f"""
## Busy servers and the outside

This section measures servers
with thousands of idle connections, and UDP and DNS to the outside. *Root* is root's switch. *User* is
an ordinary user's switch with that user's programs. *Pasta* is the network of rootless Podman.

{made(run, "make bench WHAT=busy", NAME)}

{_beside_bridge(results, rows, networks)}

{_with_idle(results, rows, networks)}

{table(["requests, datagrams or lookups a second", *networks], rates)}

### Method for busy servers

The hosts, the bridge and the outside are those of the [workloads](#method). Rates are divided
within each round. With pasta, the client and the servers each have a namespace, and the servers' ports are published on
the host. Pasta keeps root's user ID there, because some machines let only root open a TUN device.

- **The proxy** (`proxy-outside`, `proxy-cluster`) has one worker, and opens a connection to another nginx for each
  request. wrk keeps {web.CONNECTIONS} connections to it, and the idle clients send nothing. The other host has a second
  switch. For the bridge and pasta, it is the same as the outside.
- **Go** (`go`) connects to nginx for each request. Its default would keep a share of the connections that varies from
  run to run. The idle descriptors are pipes in its epoll.
- **UDP** (`udp`) imitates QUIC without encryption. It sends bursts of 16 datagrams of 1,350 bytes, each by its own
  call, and has four bursts in flight. 100,000 datagrams a second are 1.1 Gbit/s.
- **The lookups** (`lookup`) call `getaddrinfo()`, one at a time, for a name of dnsmasq. The switch caches the answers,
  so only a *new name* for each lookup makes it forward every query. Only the switch applies the allow list.

To repeat one comparison without writing this section:
`make bench WHAT=busy BENCH_ARGS="--only udp --networks bridge,user --rounds 3"`.

{gaps(results)}
"""
    return {FILE: reflow(text) + "\n"}


def _beside_bridge(results: Results, rows: Sequence[str], networks: Sequence[str]) -> str:
    others = [network for network in networks if network != BRIDGE]
    if BRIDGE not in networks or not others:
        return ""
    ratios = [[row, *(spread(results.ratios(CASE, row, network, BRIDGE), 2) for network in others)] for row in rows]
    return table(["rate ÷ the bridge's", *others], ratios)


def _with_idle(results: Results, rows: Sequence[str], networks: Sequence[str]) -> str:
    def ratio(case: str, network: str) -> str:
        without, with_idle = (results.get(CASE, row, network).samples for row in ROWS[case])
        return spread(Figure(tuple(above / below for above, below in zip(with_idle, without, strict=False))), 2)

    ratios = [[title, *(ratio(case, each) for each in networks)] for case, title in _PAIRS.items() if title in rows]
    return table([f"rate with {IDLE_COUNT:,} idle ÷ without", *networks], ratios) if ratios else ""
