"""Renders the section of docs/results/workload-benchmarks.md on UDP and DNS that leave the host."""

from __future__ import annotations

from ..harness.lab import Settings
from ..harness.record import Run
from .beside_pasta import FILE, beside_bridge, failures, rates
from .tables import gaps, made, reflow

NAME = "datagram-benchmarks"
NGTCP2 = "ngtcp2"
EXCHANGE_BYTES = 100
#: The rows of each case.
ROWS = {
    "udp": ("UDP download", "UDP upload"),
    "udp-cluster": ("UDP stream between hosts", "HTTP/3 between hosts", "UDP round trip between hosts"),
    "lookup": ("outside lookup", "outside lookup, allow list", "outside lookup, new name"),
}


def download_mb(settings: Settings) -> int:
    """Return the size of the file that HTTP/3 carries, which grows with the length of the other transfers."""
    return max(1, round(50 * settings.transfer_s))


def files(run: Run) -> dict[str, str]:
    """Return the section, by file name. It shows the rows and networks that the run included."""
    results = run.results
    version = run.machine.get(NGTCP2) or "unknown"
    size = download_mb(run.settings)
    text = f"""
## UDP and DNS

This section measures datagrams that go to the outside or to another host, and so pass through the switch's relay.
The networks are those of the [busy servers](#busy-servers).

{made(run, "make bench WHAT=datagrams", NAME)}

{beside_bridge(results)}

{rates(results, "datagrams, kB, round trips or lookups a second")}

### Method for UDP and DNS

- **The download and the upload** (`udp`) have their server in the outside, and imitate QUIC without encryption. They
  send bursts of 16 datagrams of 1,350 bytes, each by its own call, and have four bursts in flight. The receiver accepts
  batches (`UDP_GRO`). 100,000 datagrams a second are 1.1 Gbit/s.
- **Between hosts** (`udp-cluster`), each host has its own bridge, switch or pasta. The bridges are joined by routes,
  without NAT or a firewall, and the cluster is not encrypted. The *stream* is the same download. A *round trip*
  carries {EXCHANGE_BYTES} bytes each way, one at a time.
- **HTTP/3** counts the kB of a file of {size} MB, which must arrive intact. Its time includes the client's start
  and the handshake. The client and the server are those of ngtcp2, version {version}.
- **The lookups** (`lookup`) call `getaddrinfo()`, one at a time, for a name of dnsmasq. The switch caches the answers,
  so only a *new name* for each lookup makes it forward every query. Only the switch applies the allow list.

{failures(results)}

{gaps(results)}
"""
    return {FILE: reflow(text) + "\n"}
