"""Renders the section of docs/results/cluster-benchmarks.md on the cost of encryption."""

from __future__ import annotations

from ..harness.lab import Lab, Settings
from ..harness.record import Run
from ..harness.stats import Results
from ..host.web import CONNECTIONS
from .tables import IDLE_CORES, idle_cores, machine, other_load, reflow, spread, table

FILE = "cluster-benchmarks.md"
CASE = "secure"
TUNNEL, APPSWITCH, STUNNEL, CLEAR = VARIANTS = "WireGuard", Lab.APPSWITCH, "stunnel", "clear"
THROUGHPUT, NEW = CELLS = "Gbit/s", "new connections/s"
WIREGUARD, MTU, KERNEL = "WireGuard", "Tunnel's MTU", "the kernel's WireGuard"
CIPHER, WRITE_KIB = "TLS_AES_256_GCM_SHA384", 128


def transfer_seconds(settings: Settings) -> int:
    """Return a longer duration than usual, because TCP settles slowly over a tunnel that drops packets."""
    return max(1, round(5 * settings.transfer_s))


def _row(results: Results, variant: str) -> list[str]:
    row = [variant]
    for cell in CELLS:
        row += [
            spread(results.get(CASE, cell, variant)),
            "" if variant == TUNNEL else spread(results.ratios(CASE, cell, variant, TUNNEL), 2),
            idle_cores(results, CASE, cell, [variant]),
        ]
    return row


def markdown(run: Run) -> str:
    """Return the section."""
    about = run.machine
    head = ["", *(words for cell in CELLS for words in (cell, f"÷ {TUNNEL}", IDLE_CORES))]
    notes = [f"The tunnel was served by **{about[WIREGUARD]}**, with an MTU of {about[MTU]}."]
    if about[WIREGUARD] != KERNEL:
        notes.append("It copies each packet through a process, so these rates do not apply to the kernel's WireGuard.")
        notes.append("Debian 13's version is several times as fast as Debian 12's, which lacks segmentation offload.")
    section = f"""
## Encryption

{table(head, [_row(run.results, variant) for variant in VARIANTS])}

{" ".join(notes)}

All rows use the same two hosts of a cluster with `--secure`. *{TUNNEL}*: plain processes between the hosts' tunnel
addresses. *{APPSWITCH}*: programs under the switches, over that tunnel. *{STUNNEL}*: plain processes through
{about[STUNNEL]} on each host, outside the tunnel, with TLS 1.3 ({CIPHER}) and certificates on both sides. *{CLEAR}*:
plain processes without encryption. Throughput is what an iperf3 server receives of one stream of {WRITE_KIB} KiB writes
in {transfer_seconds(run.settings)} s. New connections are wrk's to nginx, {CONNECTIONS} at a time, with TIME_WAIT
turned off. The rows take turns, and each rate is divided by {TUNNEL}'s of its round.

`make bench-secure` writes this section. Measured on {run.date}, in {run.settings.rounds} rounds:
{machine(about)}. {other_load(about)}
"""
    return reflow(section) + "\n"
