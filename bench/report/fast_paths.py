"""Renders the section of docs/results/performance.md on what each fast path gains."""

from typing import NamedTuple

from appswitch.linux import features

from ..harness.paths import PERFORMANCE
from ..harness.record import Run
from ..harness.stats import Results
from .busy import IDLE_COUNT
from .tables import figure, gaps, made, reflow, spread, table

NAME = "fast-path-benchmarks"
RATE, TIME = "fast paths", "fast paths processor time"
WITH, WITHOUT = "with", "without"
#: The idle descriptors of a process that is large, but below the size at which it always gets TCP.
FEWER_IDLE = 900


class Row(NamedTuple):
    """A fast path and its workload. The features in `baseline` are turned off in both of its variants."""

    path: str
    workload: str
    baseline: tuple[str, ...] = ()


_NEW_CONNECTIONS = "new connections to nginx"
_STREAM = "a UDP stream between hosts"
_BUSY_PROXY = f"nginx with {IDLE_COUNT:,} clients, to the outside"

#: The rows, by the names that `--only` takes. host/startup.py measures the launcher.
ROWS = {
    "core": Row(features.CORE, _NEW_CONNECTIONS),
    "cached-checks": Row(features.CACHED_CHECKS, f"{_NEW_CONNECTIONS} with `TCP_DEFER_ACCEPT`"),
    "core-placeholder": Row(features.CORE_PLACEHOLDER, "Node, to two instances on another host"),
    "direct-failover": Row(features.DIRECT_FAILOVER, "nginx, to two instances on another host"),
    "kernel-direct": Row(features.KERNEL_DIRECT, f"{_NEW_CONNECTIONS} with the kernel generator"),
    "epoll-reader": Row(features.EPOLL_READER, f"{_BUSY_PROXY}, `--trap-epoll=never`"),
    "epoll-records": Row(features.EPOLL_RECORDS, f"{_BUSY_PROXY} (user)"),
    "epoll-probe": Row(features.EPOLL_PROBE, f"Go with {IDLE_COUNT:,} descriptors, to the outside (user)"),
    "skip-large-epoll": Row(features.EPOLL_SKIPS, f"nginx with {FEWER_IDLE} clients, Unix pairs (user)"),
    "skip-large-process": Row(features.EPOLL_SKIPS, f"Go with {IDLE_COUNT:,} descriptors, Unix pairs (user)"),
    "skip-scan": Row(features.EPOLL_SKIPS, f"`asyncio.run()` with {FEWER_IDLE} descriptors, Unix pairs (user)"),
    "udp-offload": Row(features.UDP_OFFLOAD, "UDP round trips within a host"),
    "udp-batches": Row(features.UDP_BATCHES, f"{_STREAM}, without `{features.UDP_CORE}`", (features.UDP_CORE,)),
    "udp-core": Row(features.UDP_CORE, _STREAM),
    "libcrypto": Row(features.LIBCRYPTO, _STREAM),
    "dns-repeats": Row(features.DNS_REPEATS, "lookups of one outside name (user)"),
}


def _cells(results: Results, name: str) -> list[str]:
    return [
        f"`{ROWS[name].path}`: {ROWS[name].workload}",
        figure(results.median(RATE, name, WITH), 0),
        spread(results.ratios(RATE, name, WITHOUT, WITH)),
        *(figure(results.median(TIME, name, variant)) for variant in (WITH, WITHOUT)),
    ]


def files(run: Run) -> dict[str, str]:
    """Return the section, by file name. It shows the rows that the run included."""
    heads = ["fast path and workload", "rate with it, per second", "rate without ÷ with", "µs with it", "µs without"]
    text = f"""
## Fast paths

[`APPSWITCH_WITHOUT`](../reference/switch.md#settings) turns off code that exists only for speed. Each row
measures one fast path on the workload that it exists for, so other programs gain less or nothing. The last two columns
are the processor time of the switches for one request, datagram or lookup. The gain of the fast path `launcher` is
under [Starting a program](#starting-a-program).

{made(run, "make bench WHAT=fast-paths")}

{table(heads, [_cells(run.results, name) for name in run.results.cells(RATE)])}

Every sample has new switches and servers, and follows one run that is not counted. The switch is root's, unless the row
says *user*. Where a row names a client, it makes a new connection for each request. A path stays only if it gains at
least a tenth in rate or in processor time, or if an option needs it. `cached-checks` is at that limit, but
without it every server would pay for the support of `TCP_DEFER_ACCEPT` and of options that are set after `listen()`.

{gaps(run.results)}
"""
    return {PERFORMANCE: reflow(text) + "\n"}
