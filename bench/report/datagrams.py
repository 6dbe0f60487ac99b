"""Renders the section of docs/results/performance.md on UDP and DNS that leave the host."""

from ..harness.lab import Settings
from ..harness.paths import PERFORMANCE
from ..harness.record import Run
from ..harness.stats import ratio
from .beside_pasta import CASE, USER, failures, rates
from .tables import figure, gaps, made, reflow

NAME = "datagram-benchmarks"
NGTCP2 = "ngtcp2"
EXCHANGE_BYTES = 100
ROUND_TRIP = "UDP round trip between hosts"
#: The rows of each case.
ROWS = {
    "udp": ("UDP download", "UDP upload"),
    "udp-cluster": ("UDP stream between hosts", "HTTP/3 between hosts", ROUND_TRIP),
    "lookup": ("outside lookup", "outside lookup, allow list", "outside lookup, new name"),
}


def download_mb(settings: Settings) -> int:
    """Return the size of the file that HTTP/3 carries, which grows with the length of the other transfers."""
    return max(1, round(50 * settings.transfer_s))


def files(run: Run) -> dict[str, str]:
    """Return the section, by file name. It shows the rows and networks that the run included."""
    results = run.results
    version = run.machine.get(NGTCP2) or "unknown"
    round_trip = figure(ratio(1000, results.median(CASE, ROUND_TRIP, USER)), 1)
    text = f"""
## UDP and DNS

These datagrams leave the host, so they pass through the switch's relay. The networks are those of the
[busy servers](#busy-servers), and the cluster is not encrypted. Between hosts, the bridges are joined by routes.

{made(run, "make bench WHAT=datagrams")}

{rates(results, "datagrams, kB, round trips or lookups a second")}

The streams imitate QUIC without encryption, and 100,000 of their datagrams a second are 1.1 Gbit/s. HTTP/3 counts the
kB that ngtcp2 {version} downloads. A round trip of {EXCHANGE_BYTES} bytes under the user's switch takes {round_trip}
ms. The switch caches DNS answers, so only a *new name* for each lookup makes it forward every query.

{failures(results)}

{gaps(results)}
"""
    return {PERFORMANCE: reflow(text) + "\n"}
